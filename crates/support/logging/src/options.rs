//! The settings of the log.

/// The values of the logging flags with the same names, not yet validated. The default is JSON on stderr, at
/// `info` and above.
#[derive(Clone, Debug)]
pub struct Options {
    pub logger: String,
    pub log_outputs: Vec<String>,
    pub log_level: String,
    pub log_format: String,
    pub enable_log_rotation: bool,
    pub log_rotation_config_json: String,
    /// Empty if there is no audit log.
    pub audit_log: String,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            logger: "zap".into(),
            log_outputs: vec![],
            log_level: String::new(),
            log_format: String::new(),
            enable_log_rotation: false,
            log_rotation_config_json: "{}".into(),
            audit_log: String::new(),
        }
    }
}
