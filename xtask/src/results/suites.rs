//! The suites that run before a release.

/// The usual ten rounds fuzz each parser for ten minutes.
const FUZZ_SECS_PER_ROUND: u64 = 60;

#[derive(Clone, Copy)]
pub(super) struct Suite {
    pub(super) name: &'static str,
    /// A sentence for the manual, in Markdown.
    pub(super) checks: &'static str,
    /// A command for bash, in which `ROUNDS` and `FUZZ_SECONDS` stand for numbers.
    command: &'static str,
}

impl Suite {
    pub(super) fn command_with(&self, rounds: u64) -> String {
        let fuzz_secs = rounds * FUZZ_SECS_PER_ROUND;
        self.command.replace("ROUNDS", &rounds.to_string()).replace("FUZZ_SECONDS", &fuzz_secs.to_string())
    }
}

pub(super) const SUITES: [Suite; 30] = [
    Suite {
        name: "simulation",
        checks: "Simulated clusters keep the [guarantees](../developing/index.md#consistency-guarantees), \
                 healthy clusters keep their leader, and the archive survives faults.",
        command: "cargo xtask nightly ROUNDS simulation",
    },
    Suite {
        name: "crashes",
        checks: "Acknowledged writes survive `kill -9`, and malformed requests have the same effect as on \
                 etcd.",
        command: "cargo xtask nightly ROUNDS crashes",
    },
    Suite {
        name: "clusters",
        checks: "Real clusters keep the guarantees during faults, also with etcd members.",
        command: "cargo xtask nightly ROUNDS clusters",
    },
    Suite {
        name: "single-mistakes",
        checks: "One mistake of an operator loses no write, and causes no unreported split brain. The \
                 mistakes that are [not detected](../internals/lineages.md#what-is-not-detected) count as \
                 ignored.",
        command: "cargo xtask nightly single-mistakes",
    },
    Suite {
        name: "mistakes",
        checks: "Random sequences of such mistakes lose no write.",
        command: "cargo xtask nightly ROUNDS mistakes",
    },
    Suite {
        name: "power-cuts",
        checks: "Acknowledged writes survive power cuts and disk errors below ext4, XFS and Btrfs.",
        command: "cargo xtask power-cuts long --programs=$PROGRAMS --etcd=$KEELSON_REFERENCE",
    },
    Suite {
        name: "nfs",
        checks: "A member works on NFS 4.",
        command: "cargo xtask power-cuts nfs $PROGRAMS",
    },
    Suite {
        name: "soak",
        checks: "Memory, threads, open files and the store do not grow under a steady load.",
        command: "cargo xtask nightly ROUNDS soak",
    },
    Suite {
        name: "ageing",
        checks: "A member keeps working when its timers have run for decades.",
        command: "cargo xtask nightly ageing",
    },
    Suite {
        name: "alerts",
        checks: "The alerts page when a client cannot write, and stay quiet otherwise.",
        command: "cargo xtask nightly ROUNDS alerts",
    },
    Suite {
        name: "fuzz",
        checks: "No input makes a parser crash or hang.",
        command: "cargo xtask fuzz FUZZ_SECONDS",
    },
    Suite {
        name: "mutants",
        checks: "The tests notice small changes to the storage code.",
        command: "cargo xtask mutants",
    },
    Suite {
        name: "upgrade",
        checks: "A cluster can be upgraded from the previous release under load, and rolled back.",
        command: "cargo xtask previous 6a435c3b",
    },
    Suite {
        name: "comparisons",
        checks: "Keelson responds as etcd does, shares a cluster with it, and migrates its data.",
        command: "cargo xtask compare",
    },
    Suite {
        name: "upstream",
        checks: "etcd's own suites `common` and `e2e` pass, apart from \
                 `testing/suites/upstream/expected-failures`.",
        command: "cargo xtask upstream $ETCD_TESTS",
    },
    Suite {
        name: "robustness",
        checks: "etcd's suite `robustness` finds no violation of the guarantees.",
        command: "cargo xtask robustness $ETCD_TESTS ROUNDS",
    },
    Suite {
        name: "clients",
        checks: "Client libraries in six languages work, also during failures and behind load balancers.",
        command: "cargo xtask clients",
    },
    Suite {
        name: "patroni",
        checks: "[PostgreSQL under Patroni](../operating/patroni.md#failover-tests) keeps its primary and \
                 its transactions during faults and restores. Some trials make a mistake that the manual \
                 warns of, and pass even if their primaries lose transactions.",
        command: "cargo xtask patroni failover $PROGRAMS",
    },
    Suite {
        name: "zeabur",
        checks: "Patroni runs on Zeabur's templates, on an imitation of the platform.",
        command: "cargo xtask patroni guide",
    },
    Suite {
        name: "kubernetes",
        checks: "A real Kubernetes control plane works.",
        command: "cargo xtask kubernetes $PROGRAMS",
    },
    Suite {
        name: "undo",
        checks: "Undo works under Patroni and Kubernetes, and Kubernetes survives a restore.",
        command: "cargo xtask undo $PROGRAMS",
    },
    Suite {
        name: "docker",
        checks: "The guides for Docker, Compose and Swarm work.",
        command: "cargo xtask deploy $PROGRAMS compose docker swarm",
    },
    Suite {
        name: "chart",
        checks: "The guide for Kubernetes works.",
        command: "cargo xtask deploy $PROGRAMS manual",
    },
    Suite {
        name: "chart-scaling",
        checks: "The chart scales between one and five members, also while volumes are lost.",
        command: "cargo xtask deploy $PROGRAMS scaling",
    },
    Suite {
        name: "chart-rendered",
        checks: "The guide and the scaling also work without Helm's checks, as under Argo CD.",
        command: "cargo xtask deploy $PROGRAMS rendered-manual rendered-scaling",
    },
    Suite {
        name: "chart-upgrades",
        checks: "The previous release's manifest and chart can be upgraded.",
        command: "cargo xtask deploy $PROGRAMS manifest revisions upgrades",
    },
    Suite {
        name: "takeover",
        checks: "Keelson takes over from Bitnami's chart, which can take over again.",
        command: "cargo xtask deploy $PROGRAMS takeover",
    },
    Suite {
        name: "kubeadm",
        checks: "A control plane of kubeadm can return to etcd 3.5.",
        command: "cargo xtask deploy $PROGRAMS kubeadm",
    },
    Suite {
        name: "packages",
        checks: "The static programs, the image and the packages work.",
        command: "cargo xtask deploy target/programs/amd64 packages",
    },
    Suite {
        name: "arm",
        checks: "An emulated Arm member shares a cluster with two on x86-64.",
        command: "testing/suites/arm-cluster target/programs/amd64 target/programs/arm64",
    },
];
