# shellcheck shell=bash
# Runs the script that sources this file again, in a network namespace of its own with only loopback.
# Root gets no user namespace, in which it would lose the right to use perf and loop devices.
if [[ -z ${IN_OWN_NETWORK:-} ]]; then
  isolate=(unshare -nm)
  "${isolate[@]}" true 2>/dev/null || isolate=(unshare -rnm)
  IN_OWN_NETWORK=1 exec "${isolate[@]}" "$0" "$@"
fi
ip link set lo up
