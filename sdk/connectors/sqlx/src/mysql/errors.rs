//! The error numbers of MySQL, MariaDB and the proxies in front of them.

use crate::statements::Kind;

/// `state` is the SQLSTATE. An error that precedes the login has none.
pub(super) fn classify(number: u16, state: &str, message: &str) -> Kind {
    match (number, state.get(..2).unwrap_or_default()) {
        // A missing procedure has the same number as a missing savepoint.
        (1305, _) if message.contains("ratified_") => Kind::Ended,
        (1305, _) if message.contains("savepoint_") => Kind::SavepointLost,
        // Conflicts and lock timeouts, and the failed certification of Group Replication.
        (1020 | 1205 | 1206 | 1412 | 1615 | 3572, _) | (_, "40") => Kind::Temporary,
        // A SIGNAL of the application may have any other number.
        (_, "45") => Kind::Record,
        // A wrong password, a blocked host and a locked account.
        (1045 | 1129 | 3118 | 3955, _) => Kind::Login,
        (1390, _) => Kind::TooManyParameters,
        // The limits of the binary log's cache and of a write set.
        (1197 | 3231, _) => Kind::TooLarge,
        // These have the class of a bad value: an exhausted AUTO_INCREMENT in MariaDB, and an ambiguous column.
        (167 | 1052, _) => Kind::Permanent,
        // These look like an outage: an oversized packet, an unsupported login method and a forbidden file.
        (1153 | 1251, _) => Kind::Permanent,
        (1290, _) if message.contains("secure-file-priv") => Kind::Permanent,
        // Aborted, refused and deadlocked locks.
        (1213 | 1689 | 3058 | 3132 | 3133 | 3177, _) => Kind::Temporary,
        // A lack of disk space, memory, threads, connections or undo slots.
        (1021 | 1037 | 1040 | 1041 | 1114 | 1135 | 1203 | 1226 | 1297 | 1637 | 3015 | 3019 | 3675 | 3985, _) => {
            Kind::Temporary
        }
        // A server or a schema that is read-only, offline or not ready.
        (1047 | 1290 | 1792 | 1836 | 1874 | 3032 | 3168 | 3989, _) => Kind::Temporary,
        // A shutdown, a KILL, a timeout, or a failure at the end of the transaction.
        (1053 | 1180 | 1181 | 1317 | 1927 | 3024 | 3169 | 4031, _) | (_, "08" | "70") => Kind::Temporary,
        // A member of Group Replication has left its group, or waits for a new primary.
        (3100 | 3101 | 3781..=3783 | 3796..=3799, _) => Kind::Temporary,
        // Router and ProxySQL pass on the client's errors for a backend that is unreachable or gone.
        (2002 | 2003 | 2005 | 2006 | 2013 | 2055, _) => Kind::Temporary,
        // ProxySQL has no backend that is online and current.
        (9001 | 9002 | 9004 | 9005, _) => Kind::Temporary,
        // RDS Proxy has no free connection to the database.
        (9501, _) => Kind::Temporary,
        // Aurora has aborted the transaction to scale, patch or restart the server.
        (1105, _) if message.contains("last transaction was aborted") => Kind::Temporary,
        // A value with characters that its column lacks. Without a value, two columns do not match.
        (1267, _) if message.contains("COERCIBLE") => Kind::Record,
        // Invalid values, a SIGNAL and a CHECK.
        (1265 | 1300 | 1366 | 1369 | 1411 | 1525 | 1644 | 3751 | 3752 | 3819 | 3854 | 3988, _)
        | (_, "22" | "23" | "44") => Kind::Record,
        _ => Kind::Permanent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passing_trouble_is_temporary_and_a_wrong_schema_blames_no_record() {
        for number in [1040, 1047, 1053, 1290, 1836, 1927, 2003, 2013, 3032, 3100, 3101, 3169, 3781, 3796, 9001, 9002] {
            assert_eq!(["HY000", ""].map(|state| classify(number, state, "")), [Kind::Temporary; 2], "{number}");
        }
        for (number, state, message, expected) in [
            (9501, "HY000", "Timed-out waiting to acquire database connection", Kind::Temporary),
            (
                1105,
                "HY000",
                "The last transaction was aborted due to Zero Downtime Patch. Please retry.",
                Kind::Temporary,
            ),
            (1105, "HY000", "Unknown error", Kind::Permanent),
            (1045, "28000", "Access denied for user 'job'", Kind::Login),
            (167, "22003", "Out of range value for column 'id'", Kind::Permanent),
            (
                1267,
                "HY000",
                "Illegal mix of collations (utf8mb4_bin,IMPLICIT) and (latin1_bin,IMPLICIT)",
                Kind::Permanent,
            ),
            (1290, "HY000", "running with the --secure-file-priv option", Kind::Permanent),
            (1364, "HY000", "Field 'unit' doesn't have a default value", Kind::Permanent),
            (1526, "HY000", "Table has no partition for value 5", Kind::Permanent),
            (3098, "HY000", "The table does not comply with the requirements by an external plugin", Kind::Permanent),
            (9006, "Y0000", "connection is locked to hostgroup 1", Kind::Permanent),
        ] {
            assert_eq!(classify(number, state, message), expected, "{number}");
        }
        assert_eq!(classify(9001, "45000", "the application's own number"), Kind::Record);
    }
}
