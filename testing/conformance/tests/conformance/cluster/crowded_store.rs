//! A store whose live keys take most of its quota needs no defragmentation.

use conformance::trial::{Trial, TrialResult};
use grpc::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{CompactionRequest, PutRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::Server;
use testkit::grpc::channel;
use testkit::tools::Tools;

const QUOTA_BYTES: usize = 16_000_000;
const VALUE_BYTES: usize = 40_000;
const KEYS: usize = QUOTA_BYTES * 85 / 100 / VALUE_BYTES;
/// The history takes a further 7 % of the quota before it is compacted.
const KEPT_UPDATES: usize = QUOTA_BYTES * 7 / 100 / VALUE_BYTES;

pub(crate) fn trials() -> Vec<Trial> {
    vec![Trial::new("compacted_records_never_fill_the_quota", update_random_keys)]
}

/// The values do not compress, and each file keeps more than half of its records.
async fn update_random_keys(tools: &Tools) -> TrialResult {
    let server = Server::start(&tools.ours, &[format!("--quota-backend-bytes={QUOTA_BYTES}")]).await?;
    let mut kv = KvClient::new(channel(server.address()));
    let mut random = StdRng::seed_from_u64(1);

    for number in 0..KEYS * 3 / 2 {
        let key = if number < KEYS { number } else { random.random_range(0..KEYS) };
        let mut value = vec![0; VALUE_BYTES];
        random.fill(&mut value[..]);
        let put = PutRequest { key: key.to_string().into(), value: value.into(), ..Default::default() };
        let revision = kv.put(put).await?.into_inner().header.unwrap().revision;

        if number >= KEYS && number % KEPT_UPDATES == 0 {
            kv.compact(CompactionRequest { revision, physical: false }).await?;
        }
    }
    assert!(!server.has_logged("raising alarm NOSPACE"));
    Ok(())
}
