//! Certificate policies (RFC 5280, section 6.1, as simplified by RFC 9618).
//!
//! Keelson never requires a particular policy, so only one rule matters: if an authority sets
//! `requireExplicitPolicy`, some policy must apply to the whole chain. To check this rule, it is enough to
//! track the policies that apply to the most recently processed certificate. The standard's full policy graph
//! is needed only to report which policies apply.

use x509_parser::extensions::ParsedExtension;

use crate::strict_der::Malformed;

type Oid = Vec<u8>;

/// `anyPolicy`, 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// The policies in a certificate's extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policies {
    names: Vec<Oid>,
    /// Equivalent policies: the issuer's name for a policy, and the subject's name for it.
    mappings: Vec<(Oid, Oid)>,
    /// `requireExplicitPolicy`: the number of further certificates after which the chain is valid only if
    /// some policy applies to all of it.
    explicit_after: Option<u32>,
    /// `inhibitPolicyMapping`: the number of further certificates after which mappings are not allowed.
    no_mapping_after: Option<u32>,
    /// `inhibitAnyPolicy`: the number of further certificates after which `anyPolicy` is ignored.
    no_any_after: Option<u32>,
}

impl Policies {
    pub fn extend(&mut self, extension: &ParsedExtension<'_>) -> Result<(), Malformed> {
        match extension {
            ParsedExtension::CertificatePolicies(policies) => {
                for policy in policies {
                    let name = policy.policy_id.as_bytes().to_vec();
                    if self.names.contains(&name) {
                        return Err(Malformed);
                    }
                    self.names.push(name);
                }
            }
            ParsedExtension::PolicyMappings(mappings) => {
                let mappings = mappings.mappings.iter().map(|mapping| {
                    let names = [&mapping.issuer_domain_policy, &mapping.subject_domain_policy];
                    let [issuer, subject] = names.map(|name| name.as_bytes().to_vec());
                    (issuer, subject)
                });
                self.mappings.extend(mappings);
            }
            ParsedExtension::PolicyConstraints(constraints) => {
                self.explicit_after = constraints.require_explicit_policy;
                self.no_mapping_after = constraints.inhibit_policy_mapping;
            }
            ParsedExtension::InhibitAnyPolicy(inhibit) => self.no_any_after = Some(inhibit.skip_certs),
            _ => {}
        }
        Ok(())
    }

    /// Whether a mapping contains `anyPolicy`, which is not allowed.
    fn maps_any(&self) -> bool {
        self.mappings.iter().any(|(issuer, subject)| issuer == ANY_POLICY || subject == ANY_POLICY)
    }
}

/// A policy that applies to all certificates so far, and the names that the next certificate may use for it.
struct ActivePolicy {
    name: Oid,
    next: Vec<Oid>,
}

impl ActivePolicy {
    fn new(name: &[u8]) -> Self {
        ActivePolicy { name: name.to_vec(), next: vec![name.to_vec()] }
    }
}

/// Checks the policies of a chain, which begins with the presented certificate and ends with a trusted one.
/// Each element holds a certificate's policies and whether it is self-issued (its issuer equals its subject).
pub(crate) fn are_valid(chain: &[(&Policies, bool)]) -> bool {
    let count = chain.len().saturating_sub(1);
    let Some((last, _)) = chain[..count].first() else {
        return true;
    };
    let mut held = vec![ActivePolicy::new(ANY_POLICY)];
    let [mut explicit, mut mapping, mut any] = [count as u32 + 1; 3];
    let mut all_have_one = true;
    for (place, &(policies, is_self_issued)) in chain[..count].iter().enumerate().rev() {
        let is_last = place == 0;
        all_have_one &= !policies.names.is_empty();
        held = next(&held, policies, any > 0 || !is_last && is_self_issued);
        if is_last {
            break;
        }
        if mapping > 0 && all_have_one && policies.maps_any() {
            return false;
        }
        apply_mappings(&mut held, &policies.mappings, mapping > 0);
        for (counter, limit) in [
            (&mut explicit, policies.explicit_after),
            (&mut mapping, policies.no_mapping_after),
            (&mut any, policies.no_any_after),
        ] {
            *counter = counter.saturating_sub(u32::from(!is_self_issued));
            *counter = limit.map_or(*counter, |limit| limit.min(*counter));
        }
    }
    let is_demanded = explicit <= 1 || last.explicit_after == Some(0);
    !is_demanded || !held.is_empty()
}

/// Returns the policies that remain valid after the next certificate, whose policy extensions are `policies`.
/// `counts_any` says whether `anyPolicy` in that certificate is honored.
fn next(held: &[ActivePolicy], policies: &Policies, counts_any: bool) -> Vec<ActivePolicy> {
    let holds_any = held.iter().any(|held| held.name == ANY_POLICY);
    let holds = |name: &Oid| holds_any || held.iter().any(|held| held.next.contains(name));
    let mut next: Vec<_> = policies
        .names
        .iter()
        .filter(|name| *name != ANY_POLICY)
        .filter(|name| holds(name))
        .map(|name| ActivePolicy::new(name))
        .collect();
    if counts_any && policies.names.iter().any(|name| name == ANY_POLICY) {
        for name in held.iter().flat_map(|held| &held.next) {
            if !next.iter().any(|next| next.name == *name) {
                next.push(ActivePolicy::new(name));
            }
        }
    }
    next
}

/// Applies an authority's mappings: the certificates below it use other names for the policies. If mappings
/// are not allowed, the mapped policies are removed.
fn apply_mappings(held: &mut Vec<ActivePolicy>, mappings: &[(Oid, Oid)], is_allowed: bool) {
    if !is_allowed {
        held.retain(|held| mappings.iter().all(|(issuer, _)| *issuer != held.name));
        return;
    }
    for (issuer, _) in mappings {
        let names = mappings
            .iter()
            .filter(|(other, _)| other == issuer)
            .map(|(_, subject)| subject.clone())
            .collect();
        if let Some(held) = held.iter_mut().find(|held| held.name == *issuer) {
            held.next = names;
        } else if held.iter().any(|held| held.name == ANY_POLICY) {
            held.push(ActivePolicy { name: issuer.clone(), next: names });
        }
    }
}
