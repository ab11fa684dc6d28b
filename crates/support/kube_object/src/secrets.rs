//! Masks the data of Kubernetes Secrets before it is shown.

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

/// The maps of a Secret whose values are masked. Annotations are included because kubectl and other tools
/// keep a copy of the whole object in an annotation.
const MASKED_MAPS: [&str; 3] = ["/data", "/stringData", "/metadata/annotations"];

/// Masks the values of a Secret, and marks those that differ from the `earlier` version. Objects of other
/// kinds are left unchanged.
pub(crate) fn mask(object: &mut Value, earlier: Option<&Value>) {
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
