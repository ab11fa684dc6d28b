//! Feature gates: switches for experimental features (`--feature-gates A=true,B=false`).
//!
//! All of etcd's gates are accepted. Some have no effect, because Keelson has nothing for them to switch.

use std::fmt;

/// Gates of etcd's next release. They are accepted but have no effect, because `Defragment` never blocks
/// here.
const NEXT_RELEASE: [&str; 1] = ["NonBlockingDefrag"];

/// The maturity of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Alpha,
    Beta,
}

impl Stage {
    /// The value of label `stage` in metric `etcd_server_feature_enabled`.
    pub fn label(self) -> &'static str {
        match self {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
        }
    }
}

macro_rules! gates {
    ($($(#[$doc:meta])* $gate:ident = $name:literal, $stage:ident, $default:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Gate { $($(#[$doc])* $gate,)* }

        impl Gate {
            /// Every gate, in the order of etcd's documentation.
            pub const ALL: &[Gate] = &[$(Gate::$gate),*];

            /// Returns the name, the stage and the default.
            fn parts(self) -> (&'static str, Stage, bool) {
                match self { $(Gate::$gate => ($name, Stage::$stage, $default),)* }
            }
        }
    };
}

gates! {
    /// No effect: `Defragment` blocks no other requests.
    StopGrpcServiceOnDefrag = "StopGRPCServiceOnDefrag", Alpha, false;
    /// Before a member serves clients, it compares the hash of its store with those of the other members.
    InitialCorruptCheck = "InitialCorruptCheck", Alpha, false;
    /// The leader compares the hashes that the members compute at compactions.
    CompactHashCheck = "CompactHashCheck", Alpha, false;
    /// No effect: there is no write buffer to share.
    TxnModeWriteWithSharedBuffer = "TxnModeWriteWithSharedBuffer", Beta, true;
    /// The leader replicates the remaining time of leases.
    LeaseCheckpoint = "LeaseCheckpoint", Alpha, false;
    /// No effect: the remaining time of leases is always stored. Requires `LeaseCheckpoint`, as in etcd.
    LeaseCheckpointPersist = "LeaseCheckpointPersist", Alpha, false;
    /// Connections to other members come from the first advertised IP address.
    SetMemberLocalAddr = "SetMemberLocalAddr", Alpha, false;
    /// Always on: renewing a lease does not wait until earlier entries are applied.
    FastLeaseKeepAlive = "FastLeaseKeepAlive", Beta, true;
    /// Always on: the leader's own requests, such as lease revocations, are accepted even while client
    /// requests are refused.
    PriorityRequest = "PriorityRequest", Alpha, false;
    /// Sets all alpha gates that are not set by name.
    AllAlpha = "AllAlpha", Alpha, false;
    /// Sets all beta gates that are not set by name.
    AllBeta = "AllBeta", Beta, false;
}

impl Gate {
    /// The name in `--feature-gates`.
    pub fn name(self) -> &'static str {
        self.parts().0
    }

    /// The gate's maturity. `AllAlpha` and `AllBeta` set all gates of the matching stage.
    pub fn stage(self) -> Stage {
        self.parts().1
    }

    fn is_group(self) -> bool {
        matches!(self, Gate::AllAlpha | Gate::AllBeta)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates {
    /// The gates that were set, in order. The last value of a gate counts.
    set: Vec<(Gate, bool)>,
}

impl Gates {
    /// Whether `gate` is on. A value set by name overrides `AllAlpha` or `AllBeta`, which in turn overrides
    /// the default.
    pub fn enabled(&self, gate: Gate) -> bool {
        let (_, stage, default) = gate.parts();
        let group = match stage {
            Stage::Alpha => Gate::AllAlpha,
            Stage::Beta => Gate::AllBeta,
        };
        let by_group = || self.setting(group).filter(|_| !gate.is_group());
        self.setting(gate).or_else(by_group).unwrap_or(default)
    }

    pub fn set(&mut self, gate: Gate, on: bool) {
        self.set.push((gate, on));
    }

    /// Adds the settings of `others`, which take precedence.
    pub fn extend(&mut self, others: Gates) {
        self.set.extend(others.set);
    }

    /// Parses `A=true,B=false`. The error messages are etcd's.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut gates = Gates::default();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let (name, value) =
                item.split_once('=').ok_or_else(|| format!("missing bool value for {item}"))?;
            let (name, value) = (name.trim(), value.trim());
            let gate = Gate::ALL.iter().find(|gate| gate.name() == name);
            if gate.is_none() && !NEXT_RELEASE.contains(&name) {
                return Err(format!("unrecognized feature gate: {name}"));
            }
            let on = types::go::parse_bool(value).ok_or_else(|| {
                format!(
                    "invalid value of {name}={value}, err: strconv.ParseBool: parsing {value:?}: invalid \
                     syntax"
                )
            })?;
            gates.set.extend(gate.map(|gate| (*gate, on)));
        }
        Ok(gates)
    }

    fn setting(&self, gate: Gate) -> Option<bool> {
        self.set.iter().rev().find_map(|(set, on)| (*set == gate).then_some(*on))
    }
}

/// Formats the gates as [`Gates::parse`] reads them.
impl fmt::Display for Gates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (gate, on)) in self.set.iter().enumerate() {
            write!(f, "{}{}={on}", if i == 0 { "" } else { "," }, gate.name())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_gate_set_by_name_overrides_group_and_default() {
        let gates = Gates::parse("AllAlpha=true,LeaseCheckpoint=false, AllBeta=false").unwrap();
        assert!(gates.enabled(Gate::CompactHashCheck));
        assert!(!gates.enabled(Gate::LeaseCheckpoint));
        assert!(!gates.enabled(Gate::FastLeaseKeepAlive));
        assert!(Gates::default().enabled(Gate::FastLeaseKeepAlive));
        assert!(!Gates::default().enabled(Gate::AllAlpha));
        assert_eq!(Gates::parse(&gates.to_string()), Ok(gates));
    }

    #[test]
    fn feature_gate_of_the_next_release_is_ignored() {
        assert_eq!(Gates::parse("NonBlockingDefrag=true"), Ok(Gates::default()));
        assert!(Gates::parse("NonBlockingDefrag=y").is_err());
    }

    #[test]
    fn feature_gate_errors_match_etcd() {
        let error = |text| Gates::parse(text).unwrap_err();
        assert_eq!(error("X=true"), "unrecognized feature gate: X");
        assert_eq!(error("CompactHashCheck"), "missing bool value for CompactHashCheck");
        assert_eq!(
            error("CompactHashCheck=y"),
            "invalid value of CompactHashCheck=y, err: strconv.ParseBool: parsing \"y\": invalid syntax"
        );
    }
}
