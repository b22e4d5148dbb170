use super::*;
use std::time::Duration;

fn text(url: &BackendUrl) -> String {
    url.to_text(&url.written_login)
}

#[test]
fn g10_client_options_are_split_off_and_driver_options_stay() {
    let (parsed, options) = BackendUrl::parse(
        "redis://u:p@h:1/2?fl.prefix=a%3A&protocol=resp3&fl.request_timeout_ms=50",
    )
    .unwrap();
    assert_eq!(text(&parsed), "redis://u:p@h:1/2?protocol=resp3");
    assert_eq!(parsed.scheme, "redis");
    assert_eq!(options.prefix.as_deref(), Some("a:"));
    assert_eq!(options.request_timeout, Some(Duration::from_millis(50)));
    assert!(!format!("{parsed:?}").contains('p'));
    for (query, prefix) in [
        ("fl.prefix=", ""),
        ("fl.prefix", ""),
        ("fl%2Eprefix=a+b%2Bc=%C3%A9", "a b+c=é"),
        ("fl.prefix=50%&fl.request_timeout_ms=50", "50%"),
    ] {
        let (parsed, options) = BackendUrl::parse(&format!("memory:?{query}")).unwrap();
        assert_eq!((&*text(&parsed), options.prefix.as_deref()), ("memory:", Some(prefix)));
    }
}

#[test]
fn g10_a_url_is_rejected_if_a_part_of_its_password_could_be_a_host_or_an_option() {
    for url in ["mongodb://u:42?hunter2@h/", "redis://u:a@hunter2/0@h", "a://u:?fl.hunter2@h"] {
        let error = BackendUrl::parse(url).unwrap_err().to_string();
        assert!(error.contains("%3F") && !error.contains("hunter2"), "{error}");
    }
    for url in ["redis://u:a@b:c@h:1/", "redis://h/?password=a@b", "file:///a:b/c@d"] {
        assert!(BackendUrl::parse(url).is_ok(), "{url}");
    }
}

#[test]
fn g10_an_error_shows_nothing_behind_a_second_question_mark() {
    for url in ["redis://a/?fl.password?hunter2", "redis://a/?fl.prefix=a?password:hunter2#x"] {
        let error = BackendUrl::parse(url).unwrap_err().to_string();
        assert!(error.contains('?') && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn g10_an_encoded_at_is_only_rejected_in_a_host() {
    for url in [
        "redis://u:a@hunter2%40h",
        "valkey-cluster://u%3Ahunter2%40a,b",
        "mongodb://u:hunter2%40%2Fa.sock",
        "mongodb://%2Fa.sock,u%3Ahunter2%40h",
        "mongodb://u:a@hunter2#b%40h",
    ] {
        let error = BackendUrl::parse(url).unwrap_err().to_string();
        assert!(error.contains("must not be encoded") && !error.contains("hunter2"), "{error}");
    }
    for url in [
        "redis://u%40a:p%40@h",
        "redis://h?password=a%40b",
        "unix://:p%40@/a%40b",
        "zookeeper://h/a%40b?fl.root=/c%40d",
        "file:///a%40b",
        "mongodb://%2Fhome%2Fme%40corp%2Fmongodb.sock",
        "mongodb://u:p@h,%2fme%40corp%2fmongodb.sock/?appName=a%40b",
    ] {
        assert!(BackendUrl::parse(url).is_ok(), "{url}");
    }
}

#[test]
fn g10_urls_of_valkey_and_of_redis_py_are_understood() {
    let url = "ValkeyS-cluster://h?ssl_ca_certs=a&ssl_certfile=b&db=0&ssl_keyfile=c";
    let (url, options) = BackendUrl::parse(url).unwrap();
    assert_eq!((&*url.scheme, &*text(&url)), ("rediss-cluster", "rediss-cluster://h?db=0"));
    assert!(options.tls.paths().eq(["a", "b", "c"].map(std::path::Path::new)));
    let settings = options.into_settings(BackendKind::Redis).unwrap();
    assert!(settings.tls.paths().all(std::path::Path::is_absolute));
}

#[test]
fn g10_username_and_password_each_replace_their_part_of_the_url() {
    for (url, user, password, expected) in [
        ("redis://h:1/2", "", "@/%", "redis://:@/%@h:1/2"),
        ("redis://u:p@h", "", "", "redis://u:p@h"),
        ("redis://u:p@ss@h", "a:b", "", "redis://a:b:p@ss@h"),
        ("redis://h?fl.username=u&fl.password=p", "", "q", "redis://u:q@h"),
        ("redis://h?fl.password_file=f", "", "q", "redis://:q@h"),
        ("unix:///a@b?db=1", "u", "p", "unix://u:p@/a@b?db=1"),
        ("mongodb://u:p@a,b/shop", "", "q", "mongodb://u:q@a,b/shop"),
        ("mongodb://h", "", "q", "INVALID_ARGUMENT"),
        ("zookeeper://h", "", "q", "INVALID_ARGUMENT"),
        ("redis+unix:/a", "", "q", "INVALID_ARGUMENT"),
    ] {
        let (url, from_url) = BackendUrl::parse(url).unwrap();
        let options = ClientOptions::new().username(user).password(password).or(from_url);
        let url = url.with_login(&options.login);
        assert_eq!(
            url.map_or_else(|e| e.kind().code().into(), |url| url.to_text(&url.login())),
            expected
        );
        assert_eq!(options.password_file, None);
    }
}

#[test]
fn g10_the_hosts_include_neither_credentials_nor_options() {
    for (url, hosts) in [
        ("mongodb://me:hunter@2@a:1,b:2/shop?password=hunter2", "a:1,b:2"),
        ("redis://a?password=hunter2", "a"),
        ("redis+unix:///run/a@b.sock", ""),
        ("memory:", ""),
    ] {
        assert_eq!(BackendUrl::parse(url).unwrap().0.hosts(), hosts);
    }
}

#[test]
fn g10_only_the_spaces_between_hosts_are_removed() {
    for (url, expected) in [
        ("zookeeper://a:1, b:2 ,  c/d, e", "zookeeper://a:1,b:2,c/d, e"),
        ("mongodb://u:p, q@a, [::1]?appName=b, c", "mongodb://u:p, q@a,[::1]?appName=b, c"),
        ("file:///a, b", "file:///a, b"),
        ("memory:a, b", "memory:a, b"),
    ] {
        assert_eq!(text(&BackendUrl::parse(url).unwrap().0), expected);
    }
}

#[test]
fn g10_a_parameter_is_named_unless_it_could_be_part_of_a_password() {
    for (rest, expected) in [
        ("u:p@h?db=1&x=1&password=p", "the parameter x"),
        ("h?password=p&x=1", "parameter number 2"),
        ("h?fl.sentinel_password=p&db=1&x=1", "parameter number 3"),
        ("p?x=1&y@h", "parameter number 1"),
        ("h?x", "parameter number 1"),
    ] {
        let (url, _) = BackendUrl::parse(&format!("redis://{rest}")).unwrap();
        assert!(url.describe_parameter("x").starts_with(expected), "{rest}");
    }
}

#[test]
fn g10_the_location_has_only_the_parts_that_move_the_locks() {
    for (url, expected) in [
        ("mongodb://u:p@a,b/shop?w=1", r#"mongodb://a,b, in the collection "fencelock.locks""#),
        ("zookeeper://u:p@a/shop?fl.root=/a", r#"zookeeper://a/shop, below the root "/a""#),
        ("unix://u:p@/a?pass=p&DB=1&fl.prefix=", r#"unix:///a?db=1, with the prefix """#),
        ("memory:a?fl.lazy=true", "memory:a"),
        ("redis://a?fl.prefix=env%3Dprod:", r#"redis://a, with the prefix "env=prod:""#),
        ("file:///a=b", "file:///a=b"),
        ("redis://:pw==@a?password=pw==", r#"redis://a, with the prefix "fencelock:""#),
        ("redis-sentinel://a/main&fl.sentinel_password=hunter2", "redis-sentinel:***"),
        ("redis://a/?db=1?password=hunter2", "redis:***"),
        ("redis://a/?fl.prefix=lock:password=hunter2", "redis:***"),
        ("redis://hunter?2@a", "redis:***"),
        ("zookeeper://a/app&fl.password=hun@ter2", "zookeeper:***"),
        ("unix:///a.sock&password=hun@ter2", "unix:***"),
        ("unix:///a@b.sock", r#"unix:///a@b.sock, with the prefix "fencelock:""#),
    ] {
        let (url, options) = BackendUrl::parse(url).unwrap();
        let settings = options.into_settings(url.backend_kind().unwrap()).unwrap();
        assert_eq!(url.location(&settings), expected);
    }
}

#[test]
fn g10_passwords_are_found_before_the_host_and_in_options() {
    let (url, _) = BackendUrl::parse("redis://user:a%40b@host?Password=c+d&db=7").unwrap();
    assert_eq!(url.passwords().hide("user a%40b a@b c d host 7"), "user *** *** *** host 7");
}

#[test]
fn g10_each_option_without_its_fl_is_rejected_with_the_right_spelling() {
    let check = |url: &str| BackendUrl::parse(url).unwrap().0.reject_unprefixed_options();
    for name in CLIENT.names_in_urls() {
        let error = check(&format!("mongodb://h/?{name}=1")).unwrap_err();
        assert!(error.to_string().ends_with(&format!("write fl.{name}")), "{error}");
        let error = ClientOptions::new().set(&name, "1").err();
        assert!(error.is_none_or(|error| !error.to_string().contains("unknown")), "{name}");
    }
    assert!(check("unix:///a?username=u&password=p").is_ok());
}

#[test]
fn g10_unknown_and_malformed_options_are_rejected() {
    for url in ["", "localhost", "memory:?fl.ttl=3", "memory:?fl.request_timeout_ms=1.5"] {
        assert_eq!(BackendUrl::parse(url).unwrap_err().kind().code(), "INVALID_ARGUMENT", "{url}");
    }
}
