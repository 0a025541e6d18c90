//! Corruption, wrong clocks and truthful status on real processes.
