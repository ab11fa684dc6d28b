//! The reasons for which a member can't start.

use data_dir::{LoadStateError, StorageError};
use thiserror::Error;

#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    LoadState(#[from] LoadStateError),
    #[error(transparent)]
    Raft(#[from] consensus::RestoreError),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

impl StartError {
    /// Whether the state of another member would let this one start.
    pub fn needs_another_store(&self) -> bool {
        match self {
            StartError::Storage(error) => error.needs_another_store(),
            StartError::LoadState(error) => error.needs_another_store(),
            StartError::Raft(_) | StartError::Thread(_) => false,
        }
    }
}
