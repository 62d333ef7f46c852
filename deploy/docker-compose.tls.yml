# TLS for the cluster of docker-compose.yml, with the certificates that `deploy/up` has `tidemark cluster init` make. Laid
# over that file by `deploy/compose` where they are there: a cluster that was made without them goes on as it is.
#
# Nodes reach each other by https:// alone, and voters want a certificate of whoever says that he is a node. Clients on this
# machine may use https:// or http://: to a container they come from another address than its own, so that it cannot tell
# them from others. The ports are open to this machine alone.

x-environment: &environment
  TIDEMARK_CREDENTIALS: /credentials
  TIDEMARK_PLAIN_HTTP: all

x-voter: &voter
  <<: *environment
  TIDEMARK_NODE_CERTIFICATES: required
  TIDEMARK_VOTER: 1=https://enam-1:8781,2=https://enam-2:8782,3=https://enam-3:8783

x-replica: &replica
  <<: *environment
  TIDEMARK_UPSTREAM: https://enam-1:8781,https://enam-2:8782,https://enam-3:8783

services:
  enam-1:
    environment: *voter
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/enam-1:/credentials:ro"]
  enam-2:
    environment: *voter
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/enam-2:/credentials:ro"]
  enam-3:
    environment: *voter
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/enam-3:/credentials:ro"]
  weur-1:
    command: ["primary", "--home", "https://enam-1:8781"]
    environment:
      <<: *environment
      TIDEMARK_NODE_CERTIFICATES: required
      TIDEMARK_ADVERTISE: https://weur-1:8789
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/weur-1:/credentials:ro"]
  wnam:
    environment:
      <<: *replica
      TIDEMARK_ADVERTISE: https://127.0.0.1:${TIDEMARK_PORTS:-878}4
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/wnam:/credentials:ro"]
  weur:
    environment:
      <<: *replica
      TIDEMARK_ADVERTISE: https://127.0.0.1:${TIDEMARK_PORTS:-878}5
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/weur:/credentials:ro"]
  eeur:
    environment:
      <<: *replica
      TIDEMARK_ADVERTISE: https://127.0.0.1:${TIDEMARK_PORTS:-878}6
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/eeur:/credentials:ro"]
  apac:
    environment:
      <<: *replica
      TIDEMARK_ADVERTISE: https://127.0.0.1:${TIDEMARK_PORTS:-878}7
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/apac:/credentials:ro"]
  oc:
    environment:
      <<: *replica
      TIDEMARK_ADVERTISE: https://127.0.0.1:${TIDEMARK_PORTS:-878}8
    volumes: ["${TIDEMARK_SECRETS:-./secrets}/cluster/nodes/oc:/credentials:ro"]
