//! Tests of the protocol against a scripted database. Times are milliseconds since the call began.

mod script;
mod verifying;
mod waiting;
mod writing;

use super::*;

#[test]
fn a_dialect_is_parsed_from_its_name_and_other_names_are_rejected() {
    assert_eq!("mariadb".parse::<Dialect>().unwrap(), Dialect::Mariadb);
    let error = "oracle".parse::<Dialect>().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("postgresql, mysql"), "{error}");
}

#[test]
fn g11_a_lock_with_several_holders_is_rejected() {
    let name = Name::new("x").unwrap();
    let machine = Machine::new(name, 2, Options::default(), true, Instant::default());
    assert_eq!(machine.err().unwrap().kind(), ErrorKind::InvalidArgument);
}

#[test]
fn numbered_placeholders_count_from_one() {
    let statement = sql::postgresql::status(OwnerId::from_bits(1), "7");
    let sql = statement.numbered_sql();
    assert_eq!(sql.replace("$1", "?").replace("$2", "?"), statement.sql());
    assert!(sql.find("$1").unwrap() < sql.find("$2").unwrap());
}

#[test]
fn mongodb_gets_any_name_as_data() {
    let name = "$x\", \\ \n 😀";
    let statement = sql::mongodb::write(&Name::new(name).unwrap(), Token::new_clamped(7));
    let command: serde_json::Value = serde_json::from_str(statement.sql()).unwrap();
    assert_eq!(command["query"]["_id"], name);
}

#[test]
fn an_error_is_recognised_by_the_fact_that_its_driver_reports() {
    use Dialect::{Mongodb, Mysql, Postgresql, Sqlite};
    for (dialect, code, sqlstate, message, expected) in [
        (Mysql, None, None, "violates `fencelock_lock_lost`", Cause::Rejected),
        (Mysql, Some(1242), None, "", Cause::Rejected),
        (Mysql, Some(3819), None, "", Cause::Rejected),
        (Mysql, Some(4025), None, "", Cause::Rejected),
        // Connector/J reports a lock timeout with the state of a deadlock.
        (Mysql, Some(1205), Some("40001"), "", Cause::Busy),
        (Mysql, Some(2013), Some("40001"), "", Cause::Other),
        (Postgresql, Some(0), Some("23514"), "", Cause::Rejected),
        (Postgresql, None, Some("22012"), "", Cause::Rejected),
        (Sqlite, Some(1), None, "integer overflow", Cause::Rejected),
        (Postgresql, None, Some("57014"), "", Cause::Busy),
        (Postgresql, None, Some("40P01"), "", Cause::Transient),
        (Sqlite, Some(6), None, "database table is locked", Cause::Busy),
        (Mongodb, Some(246), None, "", Cause::Transient),
    ] {
        let sqlstate = sqlstate.map(str::to_owned);
        let error = DatabaseError { sqlstate, code, message: message.to_owned() };
        assert_eq!(Cause::of(&error, Some(dialect)), expected, "{error:?}");
    }
}
