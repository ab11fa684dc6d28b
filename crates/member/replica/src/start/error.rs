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
    /// Whether replacing the store with another member's would let this member start.
    pub fn needs_another_store(&self) -> bool {
        match self {
            StartError::Storage(error) => error.needs_another_store(),
            StartError::LoadState(error) => error.needs_another_store(),
            StartError::Raft(_) | StartError::Thread(_) => false,
        }
    }
}
