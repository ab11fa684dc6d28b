//! DER, the binary form of certificates and keys.
//!
//! The rules are those of Go's `cryptobyte`, so that members of both kinds can read the same certificates:
//! lengths and numbers have their shortest form, and nothing is said about what follows the elements that a
//! structure needs.

use jiff::SignedDuration;
use jiff::civil::DateTime;

use crate::certificate::Malformed;

pub const BOOLEAN: u8 = 0x01;
pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const OBJECT_IDENTIFIER: u8 = 0x06;
pub const UTF8_STRING: u8 = 0x0c;
pub const NUMERIC_STRING: u8 = 0x12;
pub const PRINTABLE_STRING: u8 = 0x13;
pub const T61_STRING: u8 = 0x14;
pub const IA5_STRING: u8 = 0x16;
pub const UTC_TIME: u8 = 0x17;
pub const GENERALIZED_TIME: u8 = 0x18;
pub const BMP_STRING: u8 = 0x1e;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;

/// The tag of a field that replaces the field's own tag.
pub const fn implicit(number: u8) -> u8 {
    0x80 | number
}

/// The tag of a field that contains a whole element, or several.
pub const fn explicit(number: u8) -> u8 {
    0xa0 | number
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Element<'a> {
    /// Class, form and number.
    pub tag: u8,
    pub content: &'a [u8],
    /// The content with its tag and length.
    pub whole: &'a [u8],
}

/// Splits DER after its first element.
pub fn split_first(der: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let [tag, length, ..] = *der else {
        return None;
    };
    // Numbers above 30 need more than one byte. No certificate or key has such tags.
    if tag & 0x1f == 0x1f {
        return None;
    }
    let (start, length) = match length {
        0..=0x7f => (2, usize::from(length)),
        0x81..=0x84 => {
            let bytes = der.get(2..2 + usize::from(length & 0x7f))?;
            let length = bytes
                .iter()
                .fold(0, |length, byte| length << 8 | usize::from(*byte));
            if length < 0x80 || bytes[0] == 0 {
                return None;
            }
            (2 + bytes.len(), length)
        }
        _ => return None,
    };
    let (whole, rest) = der.split_at_checked(start + length)?;
    let content = &whole[start..];
    Some((Element { tag, content, whole }, rest))
}

/// Splits DER into the elements that follow each other in it.
pub fn elements(mut rest: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut elements = vec![];
    while !rest.is_empty() {
        let (element, after) = split_first(rest)?;
        elements.push(element);
        rest = after;
    }
    Some(elements)
}

/// Takes elements from DER, one after the other.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads the elements in the first one, which has to be a sequence.
    pub fn of_sequence(der: &'a [u8]) -> Result<Self, Malformed> {
        Reader(der)
            .take(SEQUENCE)
            .map(|sequence| Reader(sequence.content))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take_any(&mut self) -> Result<Element<'a>, Malformed> {
        let (element, rest) = split_first(self.0).ok_or(Malformed)?;
        self.0 = rest;
        Ok(element)
    }

    pub fn take(&mut self, tag: u8) -> Result<Element<'a>, Malformed> {
        let element = self.take_any()?;
        (element.tag == tag).then_some(element).ok_or(Malformed)
    }

    /// Takes the next element if it has this tag.
    pub fn take_optional(&mut self, tag: u8) -> Result<Option<Element<'a>>, Malformed> {
        match self.0.first() == Some(&tag) {
            true => self.take_any().map(Some),
            false => Ok(None),
        }
    }

    /// Takes an object identifier, and returns its content.
    pub fn take_object(&mut self) -> Result<&'a [u8], Malformed> {
        let name = self.take(OBJECT_IDENTIFIER)?.content;
        let fits = |number: &[u8]| number.len() < 5 || number.len() == 5 && number[0] & 0x7f < 8;
        (is_object(name) && numbers(name).all(fits))
            .then_some(name)
            .ok_or(Malformed)
    }

    /// Takes a string of bits, and returns its bytes. Bits that complete the last byte have to be zero.
    pub fn take_bits(&mut self) -> Result<&'a [u8], Malformed> {
        match *self.take(BIT_STRING)?.content {
            [0, ref bits @ ..] => Ok(bits),
            [unused @ 1..8, ref bits @ ..]
                if bits
                    .last()
                    .is_some_and(|last| last.trailing_zeros() >= unused.into()) =>
            {
                Ok(bits)
            }
            _ => Err(Malformed),
        }
    }

    pub fn take_flag(&mut self) -> Result<bool, Malformed> {
        match self.take(BOOLEAN)?.content {
            [0] => Ok(false),
            [0xff] => Ok(true),
            _ => Err(Malformed),
        }
    }

    /// Takes a time, and returns the seconds since 1970.
    pub fn take_time(&mut self) -> Result<i64, Malformed> {
        let time = self.take_any()?;
        let text = str::from_utf8(time.content).map_err(|_| Malformed)?;
        let seconds = match time.tag {
            UTC_TIME => seconds_since_1970(text, 2),
            GENERALIZED_TIME => seconds_since_1970(text, 4),
            _ => None,
        };
        seconds.ok_or(Malformed)
    }
}

/// The numbers of an object identifier. The last byte of each is below 128.
fn numbers(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    name.split_inclusive(|byte| *byte < 0x80)
}

/// Whether the content of an object identifier is complete, and no number has leading zeros.
pub fn is_object(name: &[u8]) -> bool {
    name.last().is_some_and(|last| *last < 0x80) && numbers(name).all(|number| number[0] != 0x80)
}

/// Whether the content of an integer has its shortest form.
pub fn is_integer(content: &[u8]) -> bool {
    match *content {
        [] => false,
        [0, next, ..] => next >= 0x80,
        [0xff, next, ..] => next < 0x80,
        _ => true,
    }
}

/// Decodes the content of an integer of up to eight bytes.
pub fn integer(content: &[u8]) -> Result<i64, Malformed> {
    if !is_integer(content) || content.len() > 8 {
        return Err(Malformed);
    }
    let sign = if content[0] < 0x80 { 0 } else { -1 };
    Ok(content
        .iter()
        .fold(sign, |value, byte| value << 8 | i64::from(*byte)))
}

/// Reads a time such as `20301231235959Z`, whose year has two or four digits. Instead of `Z` there may be an
/// offset such as `+0100`. With a short year, the seconds may be missing.
fn seconds_since_1970(text: &str, year_digits: usize) -> Option<i64> {
    let (digits, zone) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
    let number = |at: usize| digits.get(at..at + 2)?.parse::<i8>().ok();
    let year = match year_digits {
        2 => match number(0)? {
            year @ 50.. => 1900 + i16::from(year),
            year => 2000 + i16::from(year),
        },
        _ => digits.get(..4)?.parse().ok()?,
    };
    let second = match digits.len() - year_digits.min(digits.len()) {
        8 if year_digits == 2 => 0,
        10 => number(year_digits + 8)?,
        _ => return None,
    };
    let [month, day, hour, minute] = [0, 2, 4, 6].map(|at| number(year_digits + at));
    let time = DateTime::new(year, month?, day?, hour?, minute?, second, 0).ok()?;
    let ahead = match zone.as_bytes() {
        b"Z" => 0,
        [sign @ (b'+' | b'-'), offset @ ..] if offset.len() == 4 => {
            let part = |at: usize| zone.get(at..at + 2)?.parse::<u8>().ok();
            let minutes = i64::from(part(1)?) * 60 + i64::from(part(3).filter(|minutes| *minutes < 60)?);
            // Only `Z` stands for no offset, and no offset is longer than a day.
            let seconds = Some(minutes * 60).filter(|seconds| (1..=24 * 3600).contains(seconds))?;
            if *sign == b'+' { seconds } else { -seconds }
        }
        _ => return None,
    };
    Some(time.duration_since(EPOCH).as_secs() - ahead)
}

/// The start of 1970. Timestamps of jiff end a day before the year 9999, which certificates use as the end of
/// time, so times are counted from here.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// The date and time of day in UTC.
pub fn date_time(seconds_since_1970: i64) -> Option<DateTime> {
    EPOCH
        .checked_add(SignedDuration::from_secs(seconds_since_1970))
        .ok()
}

/// Writes an element.
pub fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let length = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut element = vec![tag];
    match content.len() {
        short @ 0..=0x7f => element.push(short as u8),
        _ => {
            element.push(0x80 | length.len() as u8);
            element.extend(length);
        }
    }
    element.extend(content);
    element
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn der_elements_have_the_shortest_length() {
        for length in [0, 1, 127, 128, 255, 256, 65535, 65536] {
            let written = element(OCTET_STRING, &[&vec![7; length]]);
            let (read, rest) = split_first(&written).unwrap();
            assert_eq!(
                (read.content.len(), read.whole, rest),
                (length, &written[..], &[][..])
            );
        }
        let unreadable: [&[u8]; 7] = [
            &[],
            &[4],
            &[4, 1],
            &[4, 0x80, 0, 0],
            &[4, 0x81, 1, 0],
            &[4, 0x82, 0, 0x80],
            &[0x1f, 0x20, 0],
        ];
        for der in unreadable {
            assert_eq!(split_first(der), None, "{der:?}");
        }
        assert_eq!(split_first(&[4, 0x84, 0xff, 0xff, 0xff, 0xff]), None);
    }

    #[test]
    fn der_integers_have_the_shortest_form() {
        for (content, value) in [
            (&[0][..], Ok(0)),
            (&[0x7f], Ok(127)),
            (&[0, 0x80], Ok(128)),
            (&[0x80], Ok(-128)),
            (&[0xff, 0x7f], Ok(-129)),
            (&[0x7f, 255, 255, 255, 255, 255, 255, 255], Ok(i64::MAX)),
            (&[], Err(Malformed)),
            (&[0, 0x7f], Err(Malformed)),
            (&[0xff, 0x80], Err(Malformed)),
            (&[1; 9], Err(Malformed)),
        ] {
            assert_eq!(integer(content), value, "{content:?}");
        }
    }

    #[test]
    fn certificate_times_are_read_as_in_go() {
        for (tag, text, seconds) in [
            (UTC_TIME, "700101000000Z", Ok(0)),
            (UTC_TIME, "7001010000Z", Ok(0)),
            (UTC_TIME, "700101010000+0100", Ok(0)),
            (UTC_TIME, "691231230000-0100", Ok(0)),
            (UTC_TIME, "491231235959Z", Ok(2_524_607_999)),
            (UTC_TIME, "500101000000Z", Ok(-631_152_000)),
            (GENERALIZED_TIME, "20500101000000Z", Ok(2_524_608_000)),
            (GENERALIZED_TIME, "99991231235959Z", Ok(253_402_300_799)),
            (GENERALIZED_TIME, "205001010000Z", Err(Malformed)),
            (GENERALIZED_TIME, "20500101000000.5Z", Err(Malformed)),
            (UTC_TIME, "700101000000+0000", Err(Malformed)),
            (UTC_TIME, "700101000000+01", Err(Malformed)),
            (UTC_TIME, "700101000000", Err(Malformed)),
            (UTC_TIME, "700230000000Z", Err(Malformed)),
            (UTC_TIME, "70Z", Err(Malformed)),
            (UTC_TIME, "Z", Err(Malformed)),
            (UTC_TIME, "", Err(Malformed)),
            (UTF8_STRING, "700101000000Z", Err(Malformed)),
        ] {
            let der = element(tag, &[text.as_bytes()]);
            assert_eq!(Reader(&der).take_time(), seconds, "{text}");
        }
    }
}
