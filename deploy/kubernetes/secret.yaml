# The Secrets of a cluster without TLS. No node starts with these empty values. Make them of random bytes:
#
#     token=$(openssl rand -hex 32) replica_secret=$(openssl rand -hex 32)
#     kubectl create secret generic tidemark-primary --from-literal=token="$token" \
#         --from-literal=replica-secret="$replica_secret" --from-literal=cluster-secret="$(openssl rand -hex 32)"
#     kubectl create secret generic tidemark-weur --from-literal=token="$token" --from-literal=replica-secret="$replica_secret"
apiVersion: v1
kind: Secret
metadata:
  name: tidemark-primary
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
type: Opaque
stringData:
  token: ""
  replica-secret: ""
  cluster-secret: ""
---
# The replicas do not get the cluster secret, with which a node can vote and remove voters.
apiVersion: v1
kind: Secret
metadata:
  name: tidemark-weur
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: replica-weur}
type: Opaque
stringData:
  token: ""
  replica-secret: ""
