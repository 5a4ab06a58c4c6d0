//! A single member.

mod crash_points;
mod full_disk;
mod moved;
mod swarm;
mod time;
