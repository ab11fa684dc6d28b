mod clocks;
mod common;
mod descent;
mod generator;
mod histories;
mod moments;
mod status;
mod upkeep;
