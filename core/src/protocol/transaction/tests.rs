use super::*;

#[test]
fn a_dialect_is_parsed_from_its_name_and_other_names_are_rejected() {
    assert_eq!("mariadb".parse::<Dialect>().unwrap(), Dialect::Mysql);
    let error = "oracle".parse::<Dialect>().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.to_string().contains("postgresql, mysql"), "{error}");
}

#[test]
fn the_docs_show_the_current_table_definition() {
    let page = include_str!("../../../docs/transactions.md");
    assert!(page.contains(Dialect::Postgresql.create_table()));
}
