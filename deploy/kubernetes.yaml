# A cluster of three nodes, in any namespace.
# docs/operate/install.md shows how to build the image and create the secrets.
apiVersion: v1
kind: ConfigMap
metadata:
  name: thalweg
data:
  thalweg.toml: |
    node_id = "${ORDINAL}"
    admin = { address = "0.0.0.0:9644" }

    [[listeners]]
    address = "0.0.0.0:9092"
    advertised = "${HOSTNAME}.thalweg-nodes.${NAMESPACE}.svc:9092"
    authentication = true
    tls = { certificate = "/etc/thalweg/tls/tls.crt", key = "/etc/thalweg/tls/tls.key" }

    [security]
    authorization = true
    super_users = ["User:admin"]
    first_user = { name = "admin", password_file = "/etc/thalweg/nodes/admin.password" }

    [cluster]
    seeds = [
        "thalweg-0.thalweg-nodes.${NAMESPACE}.svc",
        "thalweg-1.thalweg-nodes.${NAMESPACE}.svc",
        "thalweg-2.thalweg-nodes.${NAMESPACE}.svc",
    ]
    rack = "${ZONE}"
    wal_address = "0.0.0.0:9192"
    raft_address = "0.0.0.0:9292"
    tls.ca = "/etc/thalweg/nodes/ca.pem"
    tls.certificate = "/etc/thalweg/nodes/node-${ORDINAL}.pem"
    tls.key = "/etc/thalweg/nodes/node-${ORDINAL}.key"

    # If the pod has cores of its own, add a table [engine] with threads.pin = true.
---
# Gives each pod its name. The pods need each other's names to get ready.
apiVersion: v1
kind: Service
metadata:
  name: thalweg-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: thalweg }
  ports:
    - { name: kafka, port: 9092 }
    - { name: replication, port: 9192 }
    - { name: raft, port: 9292 }
    - { name: admin, port: 9644 }
---
# The bootstrap address for clients. It includes unready pods, because a cluster can serve while no pod is ready.
# A pod that cannot serve closes connections, and the client tries again.
apiVersion: v1
kind: Service
metadata:
  name: thalweg
spec:
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: thalweg }
  ports:
    - { name: kafka, port: 9092 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: thalweg
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: thalweg }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: thalweg
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: thalweg }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 9092 }]
    - ports: [{ port: 9192 }, { port: 9292 }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: thalweg }
    # The admin port has no authentication. Name the namespace of your Prometheus here.
    - ports: [{ port: 9644 }]
      from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: monitoring }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: thalweg
spec:
  # Before you raise this, add the new nodes' certificates to the secret. Before you lower it, run
  # `thalweg cluster remove-node`. Afterwards delete that node's volume claim: a removed node does not start again.
  replicas: 3
  serviceName: thalweg-nodes
  # No pod gets ready alone.
  podManagementPolicy: Parallel
  # With that policy, a rolling update may stop one pod while another is down. Run restart-pods instead.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app.kubernetes.io/name: thalweg }
  template:
    metadata:
      labels: { app.kubernetes.io/name: thalweg }
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # These would be variables that start with THALWEG_, like settings.
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: thalweg }
      # Use DoNotSchedule to insist, if all machines have this label.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: thalweg }
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        # This blocks io_uring. To allow it, install tuning/seccomp.json as a profile of type Localhost.
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: thalweg
          image: thalweg:0.4.0  # replace this with the image's name in your registry
          command: [thalweg, serve]
          env:
            - { name: THALWEG_CONFIG, value: /etc/thalweg/config/thalweg.toml }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # Kubernetes 1.35 copies this label from the machine. Without it, the node has no rack.
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: replication, containerPort: 9192 }
            - { name: raft, containerPort: 9292 }
            - { name: admin, containerPort: 9644 }
          startupProbe:
            httpGet: { path: /healthz, port: admin }
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /healthz, port: admin }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 3
            timeoutSeconds: 3
          # There is no CPU limit, because a quota stalls commits. The broker fits its buffers to the memory limit.
          resources:
            requests: { cpu: "2", memory: 4Gi }
            limits: { memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/thalweg }
            - { name: config, mountPath: /etc/thalweg/config, readOnly: true }
            - { name: nodes, mountPath: /etc/thalweg/nodes, readOnly: true }
            - { name: tls, mountPath: /etc/thalweg/tls, readOnly: true }
      volumes:
        - name: config
          configMap: { name: thalweg }
        # The pods share one template, so each can read the keys of all nodes. 288 is the mode 0440.
        - name: nodes
          secret: { secretName: thalweg-nodes, defaultMode: 288 }
        - name: tls
          secret: { secretName: thalweg-tls, defaultMode: 288 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
