//! Runs the flash sale like a user, and checks its output.

use std::process::Command;

#[test]
#[ignore = "slow: make test-core"]
fn the_lock_sells_every_unit_once_and_only_the_fence_survives_freezes_slow() {
    let output = Command::new(env!("CARGO_BIN_EXE_flash_sale"))
        .env_remove("FENCELOCK_URL")
        .output()
        .expect("the flash sale starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    let sold: Vec<u64> = printed
        .lines()
        .filter_map(|line| line.split_once(" sold: ")?.0.split_whitespace().last()?.parse().ok())
        .collect();
    let [no_lock, lock, lock_with_freezes, fence] = sold[..] else { panic!("{printed}") };
    assert!(no_lock > 200 && lock_with_freezes > 200, "{printed}");
    assert_eq!((lock, fence), (200, 200));
}

#[test]
fn an_unknown_option_is_an_error() {
    let mut sale = Command::new(env!("CARGO_BIN_EXE_flash_sale"));
    let output = sale.arg("--no-lock").output().expect("the flash sale starts");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("--no-lock"));
}
