//! The log on a simulated disk.

mod crash_points;
mod deferred;
mod end_record;
mod full;
mod golden;
mod member;
mod received;
mod recycled;
mod restart;
mod rot;
