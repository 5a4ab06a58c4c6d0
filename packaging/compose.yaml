# A three-member Quorate cluster on one machine. See docs/guide/compose.md.
name: quorate

x-container: &container
  # No image is published: packaging/image.sh builds one with this name.
  image: ${QUORATE_IMAGE:-localhost/quorate:0.2.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  ETCD_JOIN: quorate-0,quorate-1,quorate-2
  ETCD_CLUSTER_SIZE: "3"
  ETCD_JOIN_SECRET_FILE: /etc/quorate/join-secret
  # To run without a password, replace this line by ETCD_ALLOW_UNAUTHENTICATED: "true".
  ETCD_ROOT_PASSWORD_FILE: /etc/quorate/root-password
  ETCD_DATA_DIR: /var/lib/quorate

x-member: &member
  <<: *container
  depends_on:
    secret: {condition: service_completed_successfully}
    password: {condition: service_completed_successfully}
  restart: unless-stopped
  # A member delays shutdown by up to 20s if stopping would break quorum.
  stop_grace_period: 30s
  tmpfs: [/tmp]
  healthcheck:
    # Requires quorum like `endpoint health`, but works without credentials.
    test: [CMD, quoratectl, auth, status]
    interval: 2s
    timeout: 10s
    start_period: 1m

services:
  # Generates the join secret on first start, then exits.
  secret:
    <<: *container
    command: [quorate, util, secret, /etc/quorate/join-secret]
    network_mode: none
    volumes: ["secret:/etc/quorate"]
  # The same for the root password. Two containers must not initialize the volume at once.
  password:
    <<: *container
    depends_on:
      secret: {condition: service_completed_successfully}
    command: [quorate, util, secret, /etc/quorate/root-password]
    network_mode: none
    volumes: ["secret:/etc/quorate"]

  # Ports are bound to localhost because clients connect without TLS.
  quorate-0:
    <<: *member
    hostname: quorate-0
    environment: {<<: *settings, ETCD_ADVERTISE_CLIENT_URLS: "http://quorate-0:2379"}
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["data-0:/var/lib/quorate", "secret:/etc/quorate:ro"]
  quorate-1:
    <<: *member
    hostname: quorate-1
    environment: {<<: *settings, ETCD_ADVERTISE_CLIENT_URLS: "http://quorate-1:2379"}
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["data-1:/var/lib/quorate", "secret:/etc/quorate:ro"]
  quorate-2:
    <<: *member
    hostname: quorate-2
    environment: {<<: *settings, ETCD_ADVERTISE_CLIENT_URLS: "http://quorate-2:2379"}
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["data-2:/var/lib/quorate", "secret:/etc/quorate:ro"]

volumes:
  secret:
  data-0:
  data-1:
  data-2:
