# Six regions on one machine: a cell of three voters in ENAM, a replica in each of the other five, a second cell of
# one voter in WEUR, and between them ways as long as real ones.
# Works with `docker compose` (v2) and docker-compose 1.29.
#
#     deploy/up                  makes secrets, builds the image if there is none, waits until all are healthy
#     deploy/compose logs -f     or any other command of compose
#     deploy/down                stops cleanly and keeps the data; --wipe deletes it
#
# Every region has a network of its own. Only `wan` is in all of them: in each it goes by the names of the other
# regions' voters, so that a node, whatever URL it is told, takes the long way. Nodes listen on the
# ports under which this machine has them: ENAM 8781 to 8783, WNAM 8784, WEUR 8785, EEUR 8786, APAC 8787, OC 8788.
# The second cell has 8789.
# Links are shown and changed on 8780 (wan.toml; docs/run/containers.md says how). TIDEMARK_PORTS=1234 makes it 12340 to
# 12349 on this machine.

x-service: &service
  image: ${TIDEMARK_IMAGE:-tidemark:local}
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 512
  cpus: 1.0
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}
  healthcheck:
    test: ["CMD", "/tidemark", "health"]
    interval: 5s
    timeout: 4s
    start_period: 60s
    retries: 3

x-node: &node
  <<: *service
  # As much as the largest write takes, 256 MiB of pages, beside caches that are full.
  mem_limit: 1536m
  tmpfs: ["/tmp"]
  secrets: [tidemark-token, tidemark-cluster-secret, tidemark-replica-secret]

x-replica: &replica
  <<: *node
  command: ["replica"]
  secrets: [tidemark-token, tidemark-replica-secret]
  # Also the order of stopping: replicas first.
  depends_on: [wan, enam-1, enam-2, enam-3]

x-environment: &environment
  TIDEMARK_CLUSTER: ${TIDEMARK_CLUSTER:-tidemark}
  TIDEMARK_TOKEN_FILE: /run/secrets/tidemark-token
  TIDEMARK_LOG_FORMAT: ${TIDEMARK_LOG_FORMAT:-human}
  TIDEMARK_STOP_DEADLINE: 10s

x-voter-environment: &voter-environment
  <<: *environment
  TIDEMARK_CLUSTER_SECRET_FILE: /run/secrets/tidemark-cluster-secret
  TIDEMARK_REPLICA_SECRET_FILE: /run/secrets/tidemark-replica-secret
  TIDEMARK_REGION: ENAM
  TIDEMARK_VOTER: 1=http://enam-1:8781,2=http://enam-2:8782,3=http://enam-3:8783

# Replicas tell clients of each other, and clients are on this machine; nodes reach only voters.
x-replica-environment: &replica-environment
  <<: *environment
  # Under this name it also overrides the cluster secret in credentials that an earlier version made.
  TIDEMARK_CLUSTER_SECRET_FILE: /run/secrets/tidemark-replica-secret
  TIDEMARK_UPSTREAM: http://enam-1:8781,http://enam-2:8782,http://enam-3:8783

services:
  enam-1:
    <<: *node
    command: ["primary"]
    environment:
      <<: *voter-environment
      TIDEMARK_NODE_ID: "1"
      TIDEMARK_LISTEN: 0.0.0.0:8781
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}1:8781"]
    volumes: ["enam-1:/data"]
    networks:
      enam: {aliases: [voter-1]}

  enam-2:
    <<: *node
    command: ["primary"]
    environment:
      <<: *voter-environment
      TIDEMARK_NODE_ID: "2"
      TIDEMARK_LISTEN: 0.0.0.0:8782
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}2:8782"]
    volumes: ["enam-2:/data"]
    networks:
      enam: {aliases: [voter-2]}

  enam-3:
    <<: *node
    command: ["primary"]
    environment:
      <<: *voter-environment
      TIDEMARK_NODE_ID: "3"
      TIDEMARK_LISTEN: 0.0.0.0:8783
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}3:8783"]
    volumes: ["enam-3:/data"]
    networks:
      enam: {aliases: [voter-3]}

  # `--home` is a flag, so that an older image refuses it and does not begin a cluster of its own.
  weur-1:
    <<: *node
    command: ["primary", "--home", "http://enam-1:8781"]
    depends_on: [wan, enam-1, enam-2, enam-3]
    environment:
      <<: *environment
      TIDEMARK_REGION: WEUR
      TIDEMARK_CLUSTER_SECRET_FILE: /run/secrets/tidemark-cluster-secret
      TIDEMARK_REPLICA_SECRET_FILE: /run/secrets/tidemark-replica-secret
      TIDEMARK_NODE_ID: "11"
      TIDEMARK_LISTEN: 0.0.0.0:8789
      TIDEMARK_ADVERTISE: http://weur-1:8789
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}9:8789"]
    volumes: ["weur-1:/data"]
    networks:
      weur: {aliases: [voter-11]}

  wnam:
    <<: *replica
    environment:
      <<: *replica-environment
      TIDEMARK_REGION: WNAM
      TIDEMARK_LISTEN: 0.0.0.0:8784
      TIDEMARK_ADVERTISE: http://127.0.0.1:${TIDEMARK_PORTS:-878}4
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}4:8784"]
    volumes: ["wnam:/data"]
    networks: [wnam]

  weur:
    <<: *replica
    environment:
      <<: *replica-environment
      TIDEMARK_REGION: WEUR
      TIDEMARK_LISTEN: 0.0.0.0:8785
      TIDEMARK_ADVERTISE: http://127.0.0.1:${TIDEMARK_PORTS:-878}5
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}5:8785"]
    volumes: ["weur:/data"]
    networks: [weur]

  eeur:
    <<: *replica
    environment:
      <<: *replica-environment
      TIDEMARK_REGION: EEUR
      TIDEMARK_LISTEN: 0.0.0.0:8786
      TIDEMARK_ADVERTISE: http://127.0.0.1:${TIDEMARK_PORTS:-878}6
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}6:8786"]
    volumes: ["eeur:/data"]
    networks: [eeur]

  apac:
    <<: *replica
    environment:
      <<: *replica-environment
      TIDEMARK_REGION: APAC
      TIDEMARK_LISTEN: 0.0.0.0:8787
      TIDEMARK_ADVERTISE: http://127.0.0.1:${TIDEMARK_PORTS:-878}7
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}7:8787"]
    volumes: ["apac:/data"]
    networks: [apac]

  oc:
    <<: *replica
    environment:
      <<: *replica-environment
      TIDEMARK_REGION: OC
      TIDEMARK_LISTEN: 0.0.0.0:8788
      TIDEMARK_ADVERTISE: http://127.0.0.1:${TIDEMARK_PORTS:-878}8
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}8:8788"]
    volumes: ["oc:/data"]
    networks: [oc]

  wan:
    <<: *service
    mem_limit: 256m
    command: ["wan", "--config", "/etc/tidemark/wan.toml"]
    environment:
      TIDEMARK_LISTEN: 0.0.0.0:8780
      TIDEMARK_LOG_FORMAT: ${TIDEMARK_LOG_FORMAT:-human}
    ports: ["127.0.0.1:${TIDEMARK_PORTS:-878}0:8780"]
    volumes: ["./wan.toml:/etc/tidemark/wan.toml:ro"]
    tmpfs: ["/data"]
    networks:
      enam: {aliases: [wan-enam, weur-1]}
      wnam: {aliases: [wan-wnam, enam-1, enam-2, enam-3, weur-1]}
      weur: {aliases: [wan-weur, enam-1, enam-2, enam-3]}
      eeur: {aliases: [wan-eeur, enam-1, enam-2, enam-3, weur-1]}
      apac: {aliases: [wan-apac, enam-1, enam-2, enam-3, weur-1]}
      oc: {aliases: [wan-oc, enam-1, enam-2, enam-3, weur-1]}

networks:
  enam: {}
  wnam: {}
  weur: {}
  eeur: {}
  apac: {}
  oc: {}

volumes:
  enam-1: {}
  enam-2: {}
  enam-3: {}
  weur-1: {}
  wnam: {}
  weur: {}
  eeur: {}
  apac: {}
  oc: {}

secrets:
  tidemark-token:
    file: ${TIDEMARK_SECRETS:-./secrets}/token
  tidemark-cluster-secret:
    file: ${TIDEMARK_SECRETS:-./secrets}/cluster-secret
  tidemark-replica-secret:
    file: ${TIDEMARK_SECRETS:-./secrets}/replica-secret
