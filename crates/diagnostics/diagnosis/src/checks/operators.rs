//! Checks that lead to an operator: its workload, and the objects that it creates or mutates.

pub mod controller;
pub mod mutation;
pub mod producer;
