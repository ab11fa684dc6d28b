//! A member that passes all health checks, and has no users.

use connections::Port;
use connections::response::{HttpResponse, not_found};
use http::request::Parts;
use monitoring::{Grant, MemberStatus, Route};
use proto::etcdserverpb::AlarmMember;
use types::{ErrorKind, MemberId};

pub(crate) struct HealthyMember;

#[tonic::async_trait]
impl MemberStatus for HealthyMember {
    fn alarms(&self) -> Vec<AlarmMember> {
        Vec::new()
    }

    fn leader(&self) -> Option<MemberId> {
        Some(MemberId(1))
    }

    fn is_learner(&self) -> bool {
        false
    }

    async fn probe(&self, _: bool) -> Result<(), ErrorKind> {
        Ok(())
    }

    fn cluster_version(&self) -> Option<String> {
        Some("3.7.0".into())
    }

    fn storage_version(&self) -> Option<String> {
        Some("3.7.0".into())
    }

    fn has_users(&self) -> bool {
        false
    }

    async fn raft_status(&self) -> Option<monitoring::RaftStatus> {
        None
    }

    async fn identify_caller(
        &self,
        _: Port,
        _: Route,
        _: &Parts,
    ) -> Result<(monitoring::Login, auth::Principal), call_middleware::access::passwords::LoginError> {
        Err(ErrorKind::AuthNotEnabled.into())
    }

    async fn respond_as_keelson(&self, _: Route, _: &Parts, _: Grant) -> HttpResponse {
        not_found()
    }
}
