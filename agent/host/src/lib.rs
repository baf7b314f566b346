//! What a Linux machine gives Baton: its clock, scheduling, processes and files.

pub mod causes;
pub mod clock;
pub mod files;
pub mod process;
pub mod rcu;
pub mod realtime;
pub mod repeats;
pub mod secrets;
pub mod shown;
pub mod trusted;
pub mod version;
