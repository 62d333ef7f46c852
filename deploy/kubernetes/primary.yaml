# A cell of three voters in one region, one per machine. Each pod keeps its name, its volume and its file in the ConfigMap.
#
# After a change of this file, `kubectl apply` restarts no voter: run `deploy/kubernetes/roll` then.
#
# Never scale the StatefulSet to change the cell: voters join and leave by `tidemark primary --join` and
# `tidemark voters remove` (docs/run/cluster.md). A voter whose volume is lost must come back under a new id:
# docs/run/deployment.md shows how to change its file for that.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tidemark-primary
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
# Each file says how its pod enters the cell. The pod reads it when it starts.
data:
  tidemark-primary-0.toml: |
    node-id = "10"
    voter = [
      "10=http://tidemark-primary-0.tidemark-primary:8787",
      "11=http://tidemark-primary-1.tidemark-primary:8787",
      "12=http://tidemark-primary-2.tidemark-primary:8787",
    ]
  tidemark-primary-1.toml: |
    node-id = "11"
    voter = [
      "10=http://tidemark-primary-0.tidemark-primary:8787",
      "11=http://tidemark-primary-1.tidemark-primary:8787",
      "12=http://tidemark-primary-2.tidemark-primary:8787",
    ]
  tidemark-primary-2.toml: |
    node-id = "12"
    voter = [
      "10=http://tidemark-primary-0.tidemark-primary:8787",
      "11=http://tidemark-primary-1.tidemark-primary:8787",
      "12=http://tidemark-primary-2.tidemark-primary:8787",
    ]
---
apiVersion: v1
kind: Service
metadata:
  name: tidemark-primary
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
spec:
  # Headless: each voter has a name of its own. Voters must find each other before any of them is ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
  ports:
    - {name: http, port: 8787, targetPort: http}
---
# For clients in this region: any voter that is ready; one that does not lead passes writes on.
apiVersion: v1
kind: Service
metadata:
  name: tidemark
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
spec:
  selector: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
  ports:
    - {name: http, port: 8787, targetPort: http}
---
# Two of three must stay: an upgrade of the machines, or of the voters by `roll`, goes one at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tidemark-primary
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tidemark-primary
  labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
spec:
  serviceName: tidemark-primary
  replicas: 3
  # All at once at the first start: a cell begins with all of its voters.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget. With Parallel it also stops a sound voter while another one is down.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8787"
        prometheus.io/path: /metrics
    spec:
      # More than the delay below, requests in flight (10 s) and the last checkpoint take.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # Its variables would be taken for settings: TIDEMARK_PORT and the like.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: tidemark, app.kubernetes.io/component: primary}
      containers:
        - name: tidemark
          image: tidemark:local
          args: ["primary"]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: TIDEMARK_CONFIG, value: /config/$(POD).toml}
            - {name: TIDEMARK_ADVERTISE, value: "http://$(POD).tidemark-primary:8787"}
            - {name: TIDEMARK_REGION, value: ENAM}
            - {name: TIDEMARK_LISTEN, value: "0.0.0.0:8787"}
            - {name: TIDEMARK_DATA, value: /data/tidemark}
            - {name: TIDEMARK_LOG_FORMAT, value: json}
            # A pod is told to stop before all machines have heard that the Service has it no more: until then it serves.
            - {name: TIDEMARK_STOP_DELAY, value: 5s}
            - {name: TIDEMARK_TOKEN_FILE, value: /secrets/token}
            - {name: TIDEMARK_CLUSTER_SECRET_FILE, value: /secrets/cluster-secret}
            - {name: TIDEMARK_REPLICA_SECRET_FILE, value: /secrets/replica-secret}
          ports:
            - {name: http, containerPort: 8787}
          # A start reads the log and all large databases. It has two hours for that: one that is killed begins again.
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            failureThreshold: 3600
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The disruption budget counts ready pods, and a voter that is behind cannot help to commit.
          readinessProbe:
            httpGet: {path: "/ready?caught_up=true", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /config, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: tidemark-primary}
        - name: secrets
          secret: {secretName: tidemark-primary, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
