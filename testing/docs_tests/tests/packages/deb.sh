# The Debian package: built, looked at, installed on a copy of this machine, its unit run by systemd itself, and removed.
deploy/debian/make-package "$KEELSON_STATIC" "$HERE"
package=$(echo "$HERE"/etcd-server_*.deb)
dpkg-deb -I "$package"
contents=$(dpkg-deb -c "$package" | awk '$1 !~ /^d/ {sub("^./lib/", "./usr/lib/", $6); print $1, $2, $6}')
for line in "-rwxr-xr-x root/root ./usr/bin/etcd" "-rwxr-xr-x root/root ./usr/bin/etcdctl" "-rwxr-xr-x root/root ./usr/bin/etcdutl" \
    "-rw-r--r-- root/root ./usr/share/etcd/etcd.env" "-rw-r--r-- root/root ./usr/lib/systemd/system/etcd.service" \
    "-rw-r--r-- root/root ./usr/lib/sysusers.d/etcd.conf" "-rw-r--r-- root/root ./usr/lib/tmpfiles.d/etcd.conf" \
    "-rw-r--r-- root/root ./usr/share/bash-completion/completions/etcdctl" \
    "-rw-r--r-- root/root ./usr/share/zsh/vendor-completions/_etcdctl" \
    "-rw-r--r-- root/root ./usr/share/fish/vendor_completions.d/etcdutl.fish" \
    "-rw-r--r-- root/root ./usr/share/doc/etcd-server/THIRD-PARTY-LICENSES.gz" \
    "-rw-r--r-- root/root ./usr/share/doc/keelson/docs/incidents/runbooks.md" \
    "-rw-r--r-- root/root ./usr/share/man/man1/etcdctl-get.1.gz"; do
    grep -Fx -- "$line" <<<"$contents"
done
# An upgrade of the machine does not put Debian's own in its place.
dpkg --compare-versions "$(dpkg-deb -f "$package" Version)" gt 99
# What lintian asks of packages in Debian's archive only.
accepted=bogus-mail-host,bogus-mail-host-in-debian-changelog,statically-linked-binary,shared-library-lacks-prerequisites,unstripped-binary-or-object
# A purge removes the links to an init script that Debian's package has registered, and that this one does not have.
accepted+=,postrm-contains-additional-updaterc.d-calls
lintian --fail-on error --suppress-tags "$accepted" "$package"

source testing/docs_tests/tests/packages/machine.sh
cp "$package" "$root/package.deb"
chroot "$root" dpkg -i /package.deb

cat >"$root/trial.sh" <<'T'
set -eEuxo pipefail
systemctl is-enabled etcd
test -L /etc/systemd/system/etcd-server.service
test -L /etc/systemd/system/etcd2.service
cmp /etc/default/etcd /usr/share/etcd/etcd.env
[ "$(stat -c %a /etc/default/etcd)" = 600 ]
systemctl start etcd # returns once it has said that it serves
etcdctl put a 1
etcd healthcheck http://127.0.0.1:2379
[ "$(stat -c '%U:%G %a' /var/lib/etcd /var/lib/etcd/default | uniq)" = 'etcd:etcd 700' ]
[ "$(ps -o user=,ni= -C etcd | xargs)" = 'etcd -5' ]
# The unit's own walls leave the server's walls standing.
journalctl -u etcd -o cat | grep 'file access is restricted'
pid() { systemctl show -P MainPID etcd; }
killed=$(pid)
kill -9 "$killed"
until [ "$(pid)" != "$killed" ] && [ "$(systemctl is-active etcd)" = active ]; do sleep 0.2; done
etcdctl get a | grep '^1$'
# The package again, as an upgrade: the server is another process, and has its data.
killed=$(pid)
chmod 644 /etc/default/etcd
dpkg -i /package.deb | grep 'waiting until it serves clients'
[ "$(stat -c %a /etc/default/etcd)" = 640 ]
[ "$(pid)" != "$killed" ]
until etcdctl get a | grep '^1$'; do sleep 0.2; done
systemctl stop etcd
[ "$(systemctl show -P Result etcd)" = success ]
systemctl start etcd
dpkg -r etcd-server
[ "$(systemctl is-active etcd)" = inactive ]
dpkg -P etcd-server
test -d /var/lib/etcd/default/member
[ ! -e /etc/default/etcd ]
T
boot
testing/docs_tests/tests/packages/replace-debian "$package"
