//! Lists of command-line flags, in the forms in which tests have them.

/// A list of flags: `&[]`, `&["--max-wals=1"]`, `&[format!("--name={name}")]`, a slice or a vector.
pub trait Flags {
    fn to_strings(&self) -> Vec<String>;
}

impl<T: AsRef<str>> Flags for &[T] {
    fn to_strings(&self) -> Vec<String> {
        self.iter().map(|flag| flag.as_ref().to_owned()).collect()
    }
}

impl<T: AsRef<str>> Flags for &Vec<T> {
    fn to_strings(&self) -> Vec<String> {
        self.as_slice().to_strings()
    }
}

impl<const N: usize> Flags for &[&str; N] {
    fn to_strings(&self) -> Vec<String> {
        self.as_slice().to_strings()
    }
}

/// The length 0 is left out, so that the compiler finds exactly one type for `&[]`.
macro_rules! for_arrays_of_strings {
    ($($length:literal)*) => {
        $(impl Flags for &[String; $length] {
            fn to_strings(&self) -> Vec<String> {
                self.to_vec()
            }
        })*
    };
}

for_arrays_of_strings!(1 2 3 4 5 6 7 8 9 10 11 12);
