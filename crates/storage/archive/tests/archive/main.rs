mod common;
mod histories;
mod moments;
mod upkeep;
