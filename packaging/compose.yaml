# Three nodes with users and backups. The image is described in Containerfile.
#
#   export BACKUP=s3://bucket/shop AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=... AWS_REGION=...
#   export ADMIN_PASSWORD=... APP_PASSWORD=...        # without " and \
#   docker compose -f packaging/compose.yaml up
#
# The same command recovers the database if the volumes are lost. To try it without a store, set BACKUP=/rqlite/backups, which is a
# volume on this machine.
#
# Any of the ports 4001, 4011 and 4021 takes requests. There is no TLS, so only this machine can reach them. Before you remove
# `127.0.0.1:`, read docs/guide/security.md.
x-environment: &environment
  BACKUP: ${BACKUP:?}
  AWS_ACCESS_KEY_ID:
  AWS_SECRET_ACCESS_KEY:
  AWS_REGION:

x-node: &node
  image: rqlite
  user: rqlite
  command: ["-bootstrap-expect=3", "-join=node1:4002,node2:4002,node3:4002", "-auth=/etc/rqlite/users.json", "-join-as=admin"]
  configs: [{ source: users, target: /etc/rqlite/users.json }]
  restart: unless-stopped
  stop_grace_period: 1m
  healthcheck:
    test: ["CMD-SHELL", "rqlite .ready | grep -qx ready"]
    interval: 10s
    # A node isn't ready until a recovery has ended.
    start_period: 24h

services:
  node1:
    <<: *node
    hostname: node1
    environment: { <<: *environment, NODE_ID: "1" }
    ports: ["127.0.0.1:4001:4001"]
    volumes: ["node1:/rqlite/file", "backups:/rqlite/backups"]
  node2:
    <<: *node
    hostname: node2
    environment: { <<: *environment, NODE_ID: "2" }
    ports: ["127.0.0.1:4011:4001"]
    volumes: ["node2:/rqlite/file", "backups:/rqlite/backups"]
  node3:
    <<: *node
    hostname: node3
    environment: { <<: *environment, NODE_ID: "3" }
    ports: ["127.0.0.1:4021:4001"]
    volumes: ["node3:/rqlite/file", "backups:/rqlite/backups"]

volumes:
  node1:
  node2:
  node3:
  backups:

configs:
  users:
    content: |
      [
        {"username": "admin", "password": "${ADMIN_PASSWORD:?}", "perms": ["all"]},
        {"username": "app", "password": "${APP_PASSWORD:?}", "perms": ["query", "execute", "status"]},
        {"username": "*", "perms": ["ready"]}
      ]
