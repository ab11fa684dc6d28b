//! A minimal writer for DER, which can also create certificates that no library would.

pub(crate) fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len();
    let mut element = vec![tag];
    match length {
        0..128 => element.push(length as u8),
        128..256 => element.extend([0x81, length as u8]),
        _ => element.extend([0x82, (length >> 8) as u8, length as u8]),
    }
    element.extend(content);
    element
}

/// The content of an element, which has to be shorter than 256 bytes.
pub(crate) fn inner(element: &[u8]) -> &[u8] {
    &element[if element[1] == 0x81 { 3 } else { 2 }..]
}

pub(crate) fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    tagged(0x30, &elements.concat())
}

pub(crate) fn explicit(number: u8, element: &[u8]) -> Vec<u8> {
    tagged(0xa0 | number, element)
}

/// One of several kinds of names, by its number in GeneralName.
pub(crate) fn choice(number: u8, content: &[u8]) -> Vec<u8> {
    tagged(0x80 | number, content)
}

pub(crate) fn object(name: &[u8]) -> Vec<u8> {
    tagged(0x06, name)
}

pub(crate) fn bytes(content: &[u8]) -> Vec<u8> {
    tagged(0x04, content)
}

pub(crate) fn bits(unused: u8, content: &[u8]) -> Vec<u8> {
    tagged(0x03, &[&[unused], content].concat())
}

pub(crate) fn text(tag: u8, content: &str) -> Vec<u8> {
    tagged(tag, content.as_bytes())
}

pub(crate) fn integer(value: i64) -> Vec<u8> {
    let bytes = value.to_be_bytes();
    let is_filling = |pair: &&[u8]| matches!((pair[0], pair[1] >> 7), (0, 0) | (0xff, 1));
    let filling = bytes.windows(2).take_while(is_filling).count();
    tagged(0x02, &bytes[filling..])
}

/// The first second of a year.
pub(crate) fn time(year: u16) -> Vec<u8> {
    text(0x17, &format!("{:02}0101000000Z", year % 100))
}
