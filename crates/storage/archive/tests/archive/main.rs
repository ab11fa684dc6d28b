mod clocks;
mod common;
mod histories;
mod moments;
mod upkeep;
