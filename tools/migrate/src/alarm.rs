//! Makes etcd refuse all v3 writes, also the expiry of leases, with the alarm CORRUPT.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};

use crate::source::Source;
use crate::stop::Stop;

/// The member id of our alarm. No member has it, so an alarm about real corruption is never
/// cleared.
const OWNER: u64 = u64::from_be_bytes(*b"\0quorate");

pub(crate) async fn raise(source: &Source) -> Result<(), Stop> {
    send(source, AlarmAction::Activate).await.map(drop)
}

pub(crate) async fn clear(source: &Source) -> Result<(), Stop> {
    send(source, AlarmAction::Deactivate).await.map(drop)
}

pub(crate) async fn is_raised(source: &Source) -> Result<bool, Stop> {
    let alarms = send(source, AlarmAction::Get).await?;
    Ok(alarms.iter().any(|alarm| alarm.member_id == OWNER))
}

/// Refuses an etcd that has alarms of its own. If it `is_only_read`, NOSPACE is only reported.
pub(crate) async fn check_others(source: &Source, is_only_read: bool) -> Result<(), Stop> {
    let alarms = send(source, AlarmAction::Get).await?;
    for alarm in alarms.iter().filter(|alarm| alarm.member_id != OWNER) {
        let member = alarm.member_id;
        let name = alarm.alarm().as_str_name();
        let text = format!("etcd member {member:x} has a {name} alarm");
        if alarm.alarm() == AlarmType::Corrupt || !is_only_read {
            return Err(Stop::Fail(format!("{text}: repair etcd first")));
        }
        source.env.note(format_args!("{text}, which is not copied"));
    }
    Ok(())
}

async fn send(source: &Source, action: AlarmAction) -> Result<Vec<AlarmMember>, Stop> {
    let alarm = match action {
        AlarmAction::Get => AlarmType::None,
        _ => AlarmType::Corrupt,
    };
    let request = AlarmRequest { action: action.into(), member_id: OWNER, alarm: alarm.into() };
    Ok(source.client.request(request, true).await?.alarms)
}
