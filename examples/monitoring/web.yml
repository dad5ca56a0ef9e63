# TLS and the password of the central Prometheus. Without them, anyone who reaches it could forge metrics, and so silence alerts.
tls_server_config:
  cert_file: prometheus.crt
  key_file: prometheus.key

basic_auth_users:
  # Prometheus does not start until this is a bcrypt hash: htpasswd -niB etcd <password | cut -d : -f 2
  etcd: HASH_OF_THE_PASSWORD
