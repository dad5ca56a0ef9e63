# Tells the lines of the server's own configuration files that set one of $option_names (a regular expression). The other lines may have secrets.
for options in /etc/rancher/k3s/config.yaml /etc/rancher/k3s/config.yaml.d/*.yaml /etc/rancher/k3s/config.yaml.d/*.yml; do
  case $options in */5?-etcd-k3s*.yaml) continue ;; esac
  if [ -f "$options" ]; then grep -asHE "^[^#]*($option_names)[\"']?[[:space:]]*:" "$options" | tail -n 20 | tr '\r\t' '  ' | tell_lines own-option; fi
done
