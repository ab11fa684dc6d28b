//! Keeps the data of Secrets off the screen.

use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    Masked,
    Shown,
}

impl Secrets {
    pub fn shown_if(is_requested: bool) -> Self {
        if is_requested { Secrets::Shown } else { Secrets::Masked }
    }
}

/// kubectl and other tools keep a copy of the whole object in an annotation.
const MASKED_MAPS: [&str; 3] = ["/data", "/stringData", "/metadata/annotations"];

/// Replaces the values in a Secret, and marks those that differ in an earlier version. Other kinds stay as they are.
pub fn mask(object: &mut Value, earlier: Option<&Value>) {
    if object["kind"] != "Secret" {
        return;
    }
    for path in MASKED_MAPS {
        let entries = object.pointer_mut(path).and_then(Value::as_object_mut);
        for (name, value) in entries.into_iter().flatten() {
            let old = earlier.and_then(|it| it.pointer(path)?.get(name));
            let has_changed = old.is_some_and(|old| old != value);
            *value = if has_changed { "(masked, changed)" } else { "(masked)" }.into();
        }
    }
}
