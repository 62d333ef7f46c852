"""Compares each function of the manual's table with SQLean's, on seeded random arguments.

Usage: compare.py PIPELINE_URL MANUAL_PAGE. `differs` has the rows of the manual's table of differences.
"""

import base64
import itertools
import json
import os
import random
import re
import sys
import urllib.request

import sqlean

SEED = int(os.environ.get("TIDEMARK_SEED", random.randrange(1 << 32)))
CALLS = 300
ERROR = "an error"
FORMATS = ["hex", "base32", "base64", "base85", "url"]
PIECES = [*"aeiouybcdfghjklmnpqrstvwxz", *"aeiourlhw", *"AEKRY", *"07 ,'*-%+", "gh", "tch", "kn", "mb", "cough", "dg", "wr", "tio", "ss"]
FOREIGN = ["é", "ß", "мир", "λ", "ש", "ع", "語", "🙂"]
DISTANCES = ["levenshtein", "dlevenshtein", "osa_distance", "hamming", "jaro_winkler", "edit_distance"]
# Later versions of SQLean have these, and 0.24.1 does not.
LATER = re.compile(r"(crypto|fuzzy|stats)_.*|text_(casefold|like|lower|title|upper)|sqlean_version")
# SQLite has these itself.
BUILT_IN = re.compile(r"(fts|geopoly|rtree).*|bm25|highlight|match|matchinfo|offsets|optimize|snippet|concat|concat_ws|[lr]trim|octet_length|soundex")
# The kinds of the arguments: a text, a part of the first, a number, a format, a text in that format, or a column.
SHAPES = {
    "t": "md5 sha1 sha256 sha384 sha512 blake3 rsoundex phonetic_hash caverphone script_code text_length char_length character_length "
    "text_size text_bitsize bit_length reverse text_reverse btrim text_trim text_ltrim text_rtrim text_concat",
    "tf": "encode",
    "ef": "decode",
    "tt": " ".join(DISTANCES),
    "tp": " ".join(DISTANCES) + " strpos text_index text_last_index text_contains starts_with text_has_prefix text_has_suffix text_count "
    "btrim text_trim text_ltrim text_rtrim",
    "tn": "text_substring text_slice left text_left right text_right repeat text_repeat lpad text_lpad rpad text_rpad",
    "tnn": "text_substring text_slice",
    "tnt": "lpad text_lpad rpad text_rpad",
    "tpn": "split_part text_split",
    "tpt": "text_replace translate text_translate text_concat text_join",
    "tptn": "text_replace",
    "c": "median percentile_25 percentile_75 percentile_90 percentile_95 percentile_99 variance var_samp var_pop stddev stddev_samp stddev_pop",
    "c%": "percentile",
    "nn": "generate_series",
    "nnn": "generate_series",
}

chance = random.Random(SEED)
sqlean.extensions.enable("crypto", "fuzzy", "stats", "text")
oracle = sqlean.connect(":memory:")


def text():
    pieces = PIECES + FOREIGN * 3 if chance.random() < 0.25 else PIECES
    return "".join(chance.choices(pieces, k=chance.choice([0, 1, 2, 3, 5, 8, 13])))


def argument(kind, earlier, encoding):
    if kind == "f":
        return chance.choice([encoding] * 20 + ["rot13"])
    if kind == "c":
        odd = [None, None, "7", "x"] if chance.random() < 0.2 else [None]
        return [chance.choice([chance.randint(-9, 9), chance.uniform(-1e6, 1e6), chance.choice(odd)]) for _ in range(chance.randrange(9))]
    if chance.random() < 0.1:
        return chance.choice([None, 12, 1.5, "3", b"ab"])
    if kind == "n":
        return chance.randint(-8, 16)
    if kind == "%":
        return chance.choice([0, 100, 33, 101, -1, chance.uniform(0, 100)])
    if kind == "e":
        encoded = oracle.execute("SELECT encode(?, ?)", [chance.randbytes(chance.randrange(12)).replace(b"\0", b"0"), encoding]).fetchone()[0]
        return encoded + "%" * (encoding in ["hex", "base64", "url"] and chance.random() < 0.1)
    if kind == "p" and isinstance(earlier[0], str) and chance.random() < 0.8:
        start = chance.randint(0, len(earlier[0]))
        return earlier[0][start : start + chance.choice([0, 1, 1, 2, 9])]
    return text()


def differs(name, arguments):
    """Whether the manual lists this call as a difference."""
    is_foreign = any(isinstance(it, str) and not it.isascii() for it in arguments)
    if name in DISTANCES and (None in arguments or (is_foreign and name != "edit_distance")):
        return True
    if name == "osa_distance":
        one, other = (it.decode() if isinstance(it, bytes) else str(it) for it in arguments)
        return any(second + first in other for first, second in itertools.pairwise(one))
    if name == "script_code":
        return arguments == [None]
    if name == "generate_series":
        return any(it in [1.5, b"ab"] for it in arguments) or any(it is not None and int(it) <= 0 for it in arguments[2:])
    if name.startswith(("var", "stddev")):
        return "x" in arguments[0] or sum(it is not None for it in arguments[0]) < 2
    texts = [it.decode() if isinstance(it, bytes) else str(it) for it in arguments]
    if name == "jaro_winkler":
        return len(texts[0]) == 1 and texts[0] == texts[1]
    if name == "caverphone":
        return texts[0] != texts[0].lower()
    if name in ["split_part", "text_split"]:
        return len(texts[0].encode()) < len(texts[1].encode())
    if name == "decode":
        # Only what `encode` has made is sure to have the right padding, case and size.
        return arguments[0] in [12, 1.5, "3", b"ab"] and arguments[1] in ["base32", "base85"]
    return name == "phonetic_hash" and is_foreign


def query(name, arguments):
    """Returns the SQL of a call, and its parameters. Those carry a real exactly."""
    if isinstance(arguments[0], list):
        rows = " UNION ALL ".join(["SELECT 0 AS v WHERE 0"] + ["SELECT ?"] * len(arguments[0]))
        return f"SELECT {name}({', '.join(['v'] + ['?'] * len(arguments[1:]))}) FROM ({rows})", arguments[1:] + arguments[0]
    call = f"{name}({', '.join('?' * len(arguments))})"
    return (f"SELECT group_concat(value) FROM {call}" if name == "generate_series" else f"SELECT {call}"), arguments


def theirs(sql, parameters):
    if sql.startswith("SELECT encode") and parameters[1] == "base85" and parameters[0] is not None:
        return base64.a85encode(oracle.execute("SELECT CAST(? AS BLOB)", parameters[:1]).fetchone()[0]).decode()
    try:
        return oracle.execute(sql, parameters).fetchone()[0]
    except sqlean.Error:
        return ERROR


def to_hrana(value):
    if isinstance(value, bytes):
        return {"type": "blob", "base64": base64.b64encode(value).decode()}
    kind = {type(None): "null", int: "integer", float: "float", str: "text"}[type(value)]
    return {"type": kind, "value": str(value) if kind == "integer" else value}


def from_hrana(result):
    if result["type"] == "error":
        return ERROR
    value = result["response"]["result"]["rows"][0][0]
    if value["type"] == "blob":
        return base64.b64decode(value["base64"] + "==")
    return {"null": lambda _: None, "integer": int, "float": float, "text": str}[value["type"]](value.get("value"))


def ours(queries):
    requests = [{"type": "execute", "stmt": {"sql": sql, "args": [to_hrana(it) for it in parameters]}} for sql, parameters in queries]
    with urllib.request.urlopen(sys.argv[1], json.dumps({"requests": requests}).encode(), timeout=60) as answer:
        return [from_hrana(it) for it in json.load(answer)["results"]]


def agree(name, one, other):
    # SQLean adds 1 to a percentage and takes it away again, which rounds.
    if name == "percentile" and isinstance(one, float) and isinstance(other, float):
        return abs(one - other) < 1e-6
    return type(one) is type(other) and one == other


def main():
    with open(sys.argv[2], encoding="utf-8") as page:
        listed = {name for row in page.read().split("## Limits")[0].splitlines() if row.startswith("| `") for name in re.findall(r"`(\w+)\(", row.split("|")[1])}
    offered = {name for (name,) in oracle.execute("SELECT name FROM pragma_function_list WHERE NOT builtin") if not LATER.fullmatch(name) and not BUILT_IN.fullmatch(name)}
    assert listed ^ offered == {"translit", "generate_series"}, listed ^ offered
    assert listed == set(" ".join(SHAPES.values()).split())
    compared, wrong = 0, []
    for shape, names in SHAPES.items():
        for name in names.split():
            queries = []
            for _ in range(CALLS):
                arguments, encoding = [], chance.choice(FORMATS)
                for kind in shape:
                    arguments.append(argument(kind, arguments, encoding))
                if name == "jaro_winkler":  # SQLean is right only if the shorter text comes first.
                    arguments.sort(key=lambda it: len(it if isinstance(it, bytes) else str(it)))
                if not differs(name, arguments):
                    queries.append(query(name, arguments))
            found = [(*it, answer, theirs(*it)) for it, answer in zip(queries, ours(queries), strict=True)]
            assert sum(it[3] != ERROR for it in found) > CALLS / 4, name
            wrong += [it for it in found if not agree(name, it[2], it[3])][:3]
            compared += len(found)
    for sql, parameters, answer, expected in wrong:
        print(f"{sql} with {parameters!r} gives {answer!r}, and in SQLean {expected!r}")
    assert not wrong, f"the seed is {SEED}"
    print(f"{compared} answers agree")


main()
