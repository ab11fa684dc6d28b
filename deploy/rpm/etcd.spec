# rpmbuild -bb deploy/rpm/etcd.spec --define "_sourcedir $PWD"
# Packs what `cargo build --profile dist --bin etcd --bin etcdctl --bin etcdutl` has built in this checkout.
%{!?programs: %global programs %{_sourcedir}/target/dist}
Name:           keelson
Version:        0.13.0
Release:        1%{?dist}
Summary:        An etcd server in Rust
License:        Apache-2.0
URL:            https://etcd.io/docs/
# In the place of another etcd, whose settings in /etc/etcd stay as they are.
Provides:       etcd = 3.7.5
Obsoletes:      etcd < 3.8
Conflicts:      etcd
%{?systemd_requires}
BuildRequires:  systemd-rpm-macros
%global debug_package %{nil}

%description
Keelson speaks the API of etcd 3.7, joins clusters of Go members, takes over their data folders, and needs no
defragmentation.

%install
install -D -m 0755 %{programs}/etcd %{buildroot}%{_bindir}/etcd
install -D -m 0755 %{programs}/etcdctl %{buildroot}%{_bindir}/etcdctl
install -D -m 0755 %{programs}/etcdutl %{buildroot}%{_bindir}/etcdutl
install -D -m 0644 %{_sourcedir}/deploy/systemd/etcd.service %{buildroot}%{_unitdir}/etcd.service
install -D -m 0644 %{_sourcedir}/deploy/systemd/etcd.env %{buildroot}%{_datadir}/etcd/etcd.env
install -d %{buildroot}%{_sysconfdir}/etcd
install -D -m 0644 %{_sourcedir}/deploy/systemd/etcd.sysusers %{buildroot}%{_sysusersdir}/etcd.conf
install -D -m 0644 %{_sourcedir}/deploy/systemd/etcd.tmpfiles %{buildroot}%{_tmpfilesdir}/etcd.conf

%{_sourcedir}/xtask/make-shared %{programs} shared
install -D -m 0644 -t %{buildroot}%{_licensedir}/%{name} shared/LICENSE shared/THIRD-PARTY-LICENSES
for shell in bash-completion/completions:bash zsh/site-functions:zsh fish/vendor_completions.d:fish; do
    install -d %{buildroot}%{_datadir}/${shell%%:*}
    install -m 0644 shared/${shell##*:}/* %{buildroot}%{_datadir}/${shell%%:*}
done
install -d %{buildroot}%{_mandir}/man1
install -m 0644 shared/man/* %{buildroot}%{_mandir}/man1
install -d %{buildroot}%{_datadir}/doc/keelson
cp -R shared/docs shared/*.md %{buildroot}%{_datadir}/doc/keelson

%pre
# Newer releases of rpm do this by themselves, and have no such macro.
%{?sysusers_create_compat:%sysusers_create_compat %{_sourcedir}/deploy/systemd/etcd.sysusers}

%post
# The settings are a ghost file, because rpm replaces an unchanged file, and with it the settings of a member.
[ -e %{_sysconfdir}/etcd/etcd.conf ] || install -m 0600 %{_datadir}/etcd/etcd.env %{_sysconfdir}/etcd/etcd.conf
# The settings can contain credentials, and systemd reads them as root. A group keeps the access that it was given.
chmod o= %{_sysconfdir}/etcd/etcd.conf
%systemd_post etcd.service
%tmpfiles_create etcd.conf

%preun
%systemd_preun etcd.service

%postun
%systemd_postun_with_restart etcd.service

%files
%license %{_licensedir}/%{name}
%doc %{_datadir}/doc/keelson
%{_datadir}/etcd
%{_bindir}/etcd
%{_bindir}/etcdctl
%{_bindir}/etcdutl
%{_unitdir}/etcd.service
%{_sysusersdir}/etcd.conf
%{_tmpfilesdir}/etcd.conf
%{_datadir}/bash-completion/completions/*
%{_datadir}/zsh/site-functions/*
%{_datadir}/fish/vendor_completions.d/*
%{_mandir}/man1/*
%dir %{_sysconfdir}/etcd
%ghost %config(noreplace) %attr(0600, root, root) %{_sysconfdir}/etcd/etcd.conf
