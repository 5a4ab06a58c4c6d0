//! The field `limit` of the requests of the Inspect service.

/// The maximum number of items that a client can request.
const MAX_LIMIT: usize = 10_000;

/// The limit that a client asks for; 0 or less means `default`.
pub fn limit(requested: i64, default: usize) -> usize {
    match usize::try_from(requested) {
        Ok(limit) if limit > 0 => limit.min(MAX_LIMIT),
        _ => default,
    }
}
