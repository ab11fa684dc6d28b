//! Random sets of certificates and authorities, made from a seed.

use std::sync::OnceLock;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};

use crate::der::{self, bits, bytes, choice, explicit, integer, object, sequence, tagged, text, time};

/// The time at which all certificates are checked: the middle of 2030.
pub(crate) const NOW: i64 = 1_908_230_400;
/// The host that clients connect to.
pub(crate) const HOST: &str = "db.example.com";

/// What one end trusts, and what the other end presents: first the certificate that is checked, then others.
pub(crate) struct Scenario {
    pub is_server: bool,
    pub trusted: Vec<Vec<u8>>,
    pub presented: Vec<Vec<u8>>,
}

/// splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        (types::random::next(&mut self.0) % limit as u64) as usize
    }

    fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}

/// A certificate before it is signed.
#[derive(Clone, Debug)]
struct Draft {
    version: u8,
    serial: i64,
    /// The owner of its key, whose name is the subject.
    owner: usize,
    /// The owner that signs it. `named_issuer` is the one that the certificate names.
    issuer: usize,
    named_issuer: usize,
    years: (u16, u16),
    extensions: Vec<Vec<u8>>,
}

/// The number of owners. Each has a key and a name.
const OWNERS: usize = 6;

fn key(owner: usize) -> &'static EcdsaKeyPair {
    static KEYS: OnceLock<Vec<EcdsaKeyPair>> = OnceLock::new();
    let make = |_| EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).unwrap();
    &KEYS.get_or_init(|| (0..OWNERS).map(make).collect())[owner]
}

fn name(owner: usize) -> Vec<u8> {
    let value = text(0x0c, &format!("owner {owner}"));
    let attribute = sequence(&[object(&[0x55, 4, 3]), value]);
    sequence(&[tagged(0x31, &attribute)])
}

/// An extension whose identifier is `id-ce` followed by this number.
fn extension(number: u8, is_critical: bool, value: &[u8]) -> Vec<u8> {
    let critical = tagged(0x01, &[0xff]);
    let critical = if is_critical { critical } else { vec![] };
    sequence(&[object(&[0x55, 0x1d, number]), critical, bytes(value)])
}

fn authority(is_one: bool, length: Option<i64>) -> Vec<u8> {
    let flag = if is_one { tagged(0x01, &[0xff]) } else { vec![] };
    let value = sequence(&[flag, length.map_or(vec![], integer)]);
    extension(19, true, &value)
}

/// Bit 0 is digitalSignature, bit 5 is keyCertSign.
fn usage(flags: u8) -> Vec<u8> {
    extension(15, true, &bits(flags.trailing_zeros() as u8, &[flags]))
}

const SIGNS_CERTIFICATES: u8 = 0b0000_0100;
const SIGNS_HANDSHAKES: u8 = 0b1000_0000;

/// Purposes by the last number of `id-kp`; 0 stands for any.
fn purposes(numbers: &[u8]) -> Vec<u8> {
    let purpose = |number: &u8| match number {
        0 => object(&[0x55, 0x1d, 0x25, 0]),
        number => object(&[0x2b, 6, 1, 5, 5, 7, 3, *number]),
    };
    let purposes: Vec<_> = numbers.iter().map(purpose).collect();
    extension(37, false, &sequence(&purposes))
}

const SERVERS: u8 = 1;
const CLIENTS: u8 = 2;
const CODE: u8 = 3;

/// Names for certificates.
fn general_names() -> [Vec<u8>; 9] {
    [
        choice(2, b"db.example.com"),
        choice(2, b"*.example.com"),
        choice(2, b"other.example.org"),
        choice(2, b"DB.Example.Com"),
        choice(7, &[10, 1, 2, 3]),
        choice(1, b"a@example.com"),
        choice(6, b"spiffe://example.com/a"),
        choice(6, b"urn:uuid:1"),
        // A directory name.
        tagged(0xa4, &name(1)),
    ]
}

/// Names for constraints, where addresses are followed by masks.
fn trees() -> [Vec<u8>; 11] {
    [
        choice(2, b"example.com"),
        choice(2, b".example.com"),
        choice(2, b"db.example.com"),
        choice(2, b"example.org"),
        choice(2, b""),
        choice(7, &[10, 0, 0, 0, 255, 0, 0, 0]),
        choice(7, &[10, 1, 2, 0, 255, 255, 255, 0]),
        choice(1, b"example.com"),
        choice(1, b"b@example.com"),
        choice(6, b"example.com"),
        tagged(0xa4, &name(1)),
    ]
}

fn constraints(random: &mut Random) -> Vec<u8> {
    let mut lists = vec![];
    for tag in [0, 1] {
        let some: Vec<_> = (0..random.below(3)).map(|_| sequence(&[random.pick(&trees())])).collect();
        if !some.is_empty() {
            lists.push(explicit(tag, &some.concat()));
        }
    }
    let is_critical = random.once_in(2);
    extension(30, is_critical, &sequence(&lists))
}

/// The identifier of a policy; 0 stands for any.
fn policy(number: u8) -> Vec<u8> {
    match number {
        0 => object(&[0x55, 0x1d, 0x20, 0]),
        number => object(&[0x2a, 3, number]),
    }
}

fn policies(random: &mut Random) -> Vec<Vec<u8>> {
    let names = random.pick(&[vec![1], vec![2], vec![1, 2], vec![0], vec![0, 1], vec![]]);
    let names: Vec<_> = names.into_iter().map(|name| sequence(&[policy(name)])).collect();
    let mut extensions = vec![];
    if !names.is_empty() {
        extensions.push(extension(32, false, &sequence(&names)));
    }
    if random.once_in(2) {
        let after = |tag: u8, count: i64| tagged(0x80 | tag, &[count as u8]);
        let explicit = after(0, random.below(3) as i64);
        let mapping = if random.once_in(3) { after(1, random.below(2) as i64) } else { vec![] };
        extensions.push(extension(36, true, &sequence(&[explicit, mapping])));
    }
    if random.once_in(4) {
        extensions.push(extension(54, true, &integer(random.below(2) as i64)));
    }
    if random.once_in(4) {
        let [issuer, subject] = random.pick(&[[1, 2], [2, 1], [1, 1], [0, 1], [1, 0]]).map(policy);
        let mapping = sequence(&[sequence(&[issuer, subject])]);
        extensions.push(extension(33, true, &mapping));
    }
    extensions
}

impl Draft {
    fn authority(owner: usize, issuer: usize) -> Self {
        Draft {
            version: 3,
            serial: 10 + owner as i64,
            owner,
            issuer,
            named_issuer: issuer,
            years: (2020, 2040),
            extensions: vec![authority(true, None), usage(SIGNS_CERTIFICATES)],
        }
    }

    /// The certificate that is checked. It is valid for clients and servers.
    fn leaf(issuer: usize) -> Self {
        let names = extension(17, false, &sequence(&general_names()[..1]));
        Draft { extensions: vec![names, purposes(&[CLIENTS, SERVERS])], ..Self::authority(0, issuer) }
    }

    /// Adds an extension, or replaces the one with the same identifier.
    fn put(&mut self, extension: Vec<u8>) {
        let number = |extension: &[u8]| der::inner(extension)[4];
        self.extensions.retain(|known| number(known) != number(&extension));
        self.extensions.push(extension);
    }

    fn drop(&mut self, number: u8) {
        self.extensions.retain(|extension| der::inner(extension)[4] != number);
    }

    /// Changes one property, which often makes the certificate invalid.
    fn mutate(&mut self, random: &mut Random) {
        match random.below(20) {
            0 => self.version = 1,
            1 => self.put(authority(false, None)),
            2 => self.drop(19),
            3 => {
                let length = random.below(3) as i64;
                self.put(authority(true, Some(length)));
            }
            4 => self.put(usage(SIGNS_HANDSHAKES)),
            5 => self.drop(15),
            6 | 7 => {
                let lists: [&[u8]; 7] =
                    [&[], &[0], &[CLIENTS], &[SERVERS], &[CODE], &[CODE, 0], &[SERVERS, CODE]];
                self.put(purposes(random.pick(&lists)));
            }
            8 => self.years = random.pick(&[(2020, 2029), (2031, 2040)]),
            9 => self.named_issuer = random.below(OWNERS),
            10 => self.issuer = random.below(OWNERS),
            11 => {
                let is_critical = random.once_in(2);
                self.put(extension(99, is_critical, &[5, 0]));
            }
            12 | 13 => {
                let names: Vec<_> = (0..random.below(4)).map(|_| random.pick(&general_names())).collect();
                let is_critical = random.once_in(3);
                self.put(extension(17, is_critical, &sequence(&names)));
            }
            14 | 15 => self.put(constraints(random)),
            16 | 17 => policies(random).into_iter().for_each(|policy| self.put(policy)),
            18 => self.serial = random.pick(&[-1, 0, 1 << 40]),
            _ => self.put(authority(true, None)),
        }
    }

    fn sign(&self) -> Vec<u8> {
        let signature = |signed: &[u8]| key(self.issuer).sign(&SystemRandom::new(), signed).unwrap();
        self.encode(key(self.owner).public_key().as_ref(), |signed| signature(signed).as_ref().to_vec())
    }

    fn encode(&self, public_key: &[u8], sign: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
        const ECDSA_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
        const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];
        const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
        let algorithm = sequence(&[object(ECDSA_SHA256)]);
        let public = bits(0, public_key);
        let is_third = self.version == 3 && !self.extensions.is_empty();
        let signed = sequence(&[
            if self.version > 1 { explicit(0, &integer(self.version as i64 - 1)) } else { vec![] },
            integer(self.serial),
            algorithm.clone(),
            name(self.named_issuer),
            sequence(&[time(self.years.0), time(self.years.1)]),
            name(self.owner),
            sequence(&[sequence(&[object(ECDSA), object(P256)]), public]),
            if is_third { explicit(3, &sequence(&self.extensions)) } else { vec![] },
        ]);
        let signature = sign(&signed);
        sequence(&[signed, algorithm, bits(0, &signature)])
    }
}

/// The base point of P-256, in the place of a public key.
const POINT: [u8; 65] = [
    0x04, 0x6b, 0x17, 0xd1, 0xf2, 0xe1, 0x2c, 0x42, 0x47, 0xf8, 0xbc, 0xe6, 0xe5, 0x63, 0xa4, 0x40, 0xf2,
    0x77, 0x03, 0x7d, 0x81, 0x2d, 0xeb, 0x33, 0xa0, 0xf4, 0xa1, 0x39, 0x45, 0xd8, 0x98, 0xc2, 0x96, 0x4f,
    0xe3, 0x42, 0xe2, 0xfe, 0x1a, 0x7f, 0x9b, 0x8e, 0xe7, 0xeb, 0x4a, 0x7c, 0x0f, 0x9e, 0x16, 0x2b, 0xce,
    0x33, 0x57, 0x6b, 0x31, 0x5e, 0xce, 0xcb, 0xb6, 0x40, 0x68, 0x37, 0xbf, 0x51, 0xf5,
];

/// A certificate in which one to three bytes were changed, added or removed, but not in its public key.
pub(crate) fn damaged_certificate(seed: u64) -> Vec<u8> {
    let mut random = Random(seed);
    let mut draft = Draft::leaf(1);
    for _ in 0..random.below(6) {
        draft.mutate(&mut random);
    }
    let mut der = draft.encode(&POINT, |_| vec![7; 70]);
    let key_start = der.windows(POINT.len()).position(|bytes| bytes == POINT).unwrap() - 30;
    let key = key_start..key_start + POINT.len() + 30;
    let places: Vec<_> = (0..der.len()).filter(|at| !key.contains(at)).collect();
    let mut changed: Vec<_> = (0..=random.below(3)).map(|_| random.pick(&places)).collect();
    changed.sort_unstable();
    for at in changed.into_iter().rev() {
        match random.below(8) {
            0 => drop(der.remove(at)),
            1 => der.insert(at, random.below(256) as u8),
            2 => der[at] = random.below(256) as u8,
            3 => der[at] = random.pick(&[0, 1, 2, 3, 4, 6, 0x30, 0x80, 0x81, 0x82, 0xa0, 0xff]),
            4 => der[at] = der[at].wrapping_add(1),
            _ => der[at] ^= 1 << random.below(8),
        }
    }
    der
}

impl Scenario {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        // Owner 0 has the certificate that is checked, and the last owner is the root.
        let between = random.below(3);
        let root = between + 1;
        let mut drafts = vec![Draft::leaf(1)];
        drafts.extend((1..=between).map(|owner| Draft::authority(owner, owner + 1)));
        drafts.push(Draft::authority(root, root));
        for _ in 0..random.pick(&[0, 1, 1, 1, 2, 3, 5]) {
            let place = random.below(drafts.len());
            drafts[place].mutate(&mut random);
        }
        // One owner may have a second certificate, signed by the same or another authority.
        if random.once_in(4) {
            let place = random.below(drafts.len());
            let mut another = drafts[place].clone();
            another.mutate(&mut random);
            drafts.push(another);
        }
        let made: Vec<_> = drafts.iter().map(Draft::sign).collect();
        let mut trusted = vec![made[root].clone()];
        let mut presented = made.clone();
        if random.once_in(4) {
            trusted.push(random.pick(&made));
        }
        if random.once_in(8) {
            trusted.remove(0);
        }
        if random.once_in(8) {
            let place = 1 + random.below(presented.len() - 1);
            presented.remove(place);
        }
        if random.once_in(4) {
            presented[1..].reverse();
        }
        let is_server = random.once_in(2);
        Scenario { is_server, trusted, presented }
    }
}
