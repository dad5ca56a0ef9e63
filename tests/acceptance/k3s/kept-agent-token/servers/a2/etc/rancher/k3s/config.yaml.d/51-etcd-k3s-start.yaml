cluster-init: true
