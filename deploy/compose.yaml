# A cluster of three nodes on one host.
# docs/operate/install.md shows how to build the image and make the secrets.
name: thalweg

x-node: &node
  image: thalweg:0.4.0
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  # The default seccomp profile blocks io_uring. To allow it, add seccomp=../tuning/seccomp.json.
  security_opt: ["no-new-privileges:true"]
  ulimits: { memlock: -1, nofile: 65536 }
  configs: [{ source: thalweg, target: /etc/thalweg.toml }]
  healthcheck:
    test: [CMD, curl, --fail-with-body, --silent, --noproxy, "*", "http://127.0.0.1:9644/readyz"]
    interval: 5s
    start_period: 2m

# No node gets ready alone, so none may depend on another.
services:
  thalweg-0:
    <<: *node
    hostname: thalweg-0
    environment: { HOST_PORT: "19092" }
    ports: ["127.0.0.1:19092:19092", "127.0.0.1:19644:9644"]
    volumes: ["data-0:/var/lib/thalweg"]
    secrets: [admin.password, ca.pem, node-0.pem, node-0.key]
  thalweg-1:
    <<: *node
    hostname: thalweg-1
    environment: { HOST_PORT: "19093" }
    ports: ["127.0.0.1:19093:19093", "127.0.0.1:19645:9644"]
    volumes: ["data-1:/var/lib/thalweg"]
    secrets: [admin.password, ca.pem, node-1.pem, node-1.key]
  thalweg-2:
    <<: *node
    hostname: thalweg-2
    environment: { HOST_PORT: "19094" }
    ports: ["127.0.0.1:19094:19094", "127.0.0.1:19646:9644"]
    volumes: ["data-2:/var/lib/thalweg"]
    secrets: [admin.password, ca.pem, node-2.pem, node-2.key]

volumes:
  data-0:
  data-1:
  data-2:

configs:
  thalweg: { file: compose.toml }

secrets:
  admin.password: { file: secrets/nodes/admin.password }
  ca.pem: { file: secrets/nodes/ca.pem }
  node-0.pem: { file: secrets/nodes/node-0.pem }
  node-0.key: { file: secrets/nodes/node-0.key }
  node-1.pem: { file: secrets/nodes/node-1.pem }
  node-1.key: { file: secrets/nodes/node-1.key }
  node-2.pem: { file: secrets/nodes/node-2.pem }
  node-2.key: { file: secrets/nodes/node-2.key }
