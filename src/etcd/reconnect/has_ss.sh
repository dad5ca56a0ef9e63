# has_ss: whether the server has the ss of iproute2. Programs of that name with fewer options don't count.
has_ss() { ss -Htni state listening dst '[127.0.0.1]:1' >/dev/null 2>&1; }
