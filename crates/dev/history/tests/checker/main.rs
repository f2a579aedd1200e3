//! Tests the checkers against handwritten and random histories.

mod broken;
mod corruption;
mod generator;
mod random;
mod script;
mod store;
