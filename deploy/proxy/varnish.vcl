# Varnish in front of a node on this machine. Copy this to /etc/varnish/default.vcl; docs/use/caching.md explains it.
# It serves the node at the root. Varnish has no TLS: whatever ends TLS before it must send X-Forwarded-Proto.
# A URL may have a token, so let varnishncsa log %U and not %r.

vcl 4.1;

backend tidemark {
    .host = "127.0.0.1:8787";
    # The node has its own deadlines.
    .first_byte_timeout = 130s;
    .between_bytes_timeout = 130s;
}

sub vcl_recv {
    # The metrics need no token.
    if (req.url ~ "^/metrics") {
        return (synth(403));
    }
    # With "pass", Varnish would hold in memory all that a slow client has not read yet.
    if (req.http.upgrade ~ "(?i)websocket" || req.url ~ "^/tidemark/v1/(databases/[^/?]+/(changes|live)|downloads/)") {
        return (pipe);
    }
    # The cache answers only a URL that says everything: it has the token, and no header selects the answer.
    if (req.method == "GET" && req.url ~ "^/tidemark/v1/databases/[^/?]+/query\?(.*&)?token="
        && !req.http.authorization && !req.http.x-d1-bookmark
        && !req.http.tidemark-read && !req.http.tidemark-on-miss && !req.http.tidemark-values) {
        return (hash);
    }
    return (pass);
}

sub vcl_pipe {
    if (req.http.upgrade) {
        set bereq.http.upgrade = req.http.upgrade;
        set bereq.http.connection = "upgrade";
    }
}

sub vcl_backend_response {
    # Only the node decides how long an answer may be served.
    if (beresp.http.cache-control !~ "^public") {
        set beresp.ttl = 0s;
    }
    if (beresp.http.cache-control !~ "stale-while-revalidate") {
        set beresp.grace = 0s;
    }
    # An expired answer is kept, so that the node can confirm it with 304.
    set beresp.keep = 5m;
}
