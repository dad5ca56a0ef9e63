server: https://10.0.0.11:6443
