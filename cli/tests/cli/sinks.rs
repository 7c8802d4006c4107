//! Where an export goes, and who can read it there.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::home::{Home, not_run};

fn one_record() -> Home {
    let home = Home::new();
    home.run("log append p new --create").quiet();
    home
}

#[test]
fn standard_output_has_only_records_under_any_name() {
    let home = one_record();
    for name in ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"] {
        assert_eq!(home.run(&format!("log export p {name}")).quiet(), "new\n");
    }
    assert_eq!(home.run("log export p /dev/stdout --json").succeeds(), "new\n");
}

#[test]
fn a_file_that_the_shell_appends_to_keeps_its_contents() {
    let home = one_record();
    for (redirection, name, want) in [
        ("exec >> out", "/dev/stdout", "old\nnew\n"),
        ("exec 3>> out", "/dev/fd/3", "old\nnew\n"),
        ("exec 3< out", "out", "new\n"),
        ("true", "/proc/self/cwd/out", "new\n"),
    ] {
        home.write("out", "old\n");
        home.run_within(redirection, &format!("log export p {name}")).quiet();
        assert_eq!(home.read("out"), want.as_bytes(), "{name}");
    }
}

#[test]
fn a_new_file_is_private_also_behind_a_link() {
    let home = one_record();
    fs::create_dir(home.path("links")).unwrap();
    symlink("../out", home.path("links/out")).unwrap();
    for _ in ["created", "replaced"] {
        home.run_within("umask 0", "log export p links/out").quiet();
        assert!(home.path("links/out").is_symlink() && home.read("out") == b"new\n");
        assert_eq!(fs::metadata(home.path("out")).unwrap().mode() & 0o777, 0o600);
    }
}

#[test]
fn a_replaced_file_keeps_its_owner_and_mode() {
    let home = one_record();
    let out = home.write("out", "old\n");
    fs::set_permissions(&out, Permissions::from_mode(0o640)).unwrap();
    if chown(&out, Some(12_345), Some(54_321)).is_err() {
        not_run("an export over another user's file", "needs root");
    }
    let access = || fs::metadata(&out).map(|found| (found.uid(), found.gid(), found.mode())).unwrap();
    let before = access();
    home.run("log export p out").quiet();
    assert_eq!((access(), home.read("out")), (before, b"new\n".to_vec()));
}

#[test]
fn a_replaced_file_keeps_its_access_control_list() {
    const ACL: &str = "system.posix_acl_access";
    let home = one_record();
    let out = home.write("out", "old\n");
    // Version 2, then a tag, permissions and an id each: the owner, one user, the group, the mask, others.
    let me = rustix::process::geteuid().as_raw();
    let entries = [(1_u16, 6_u16, !0_u32), (2, 4, me), (4, 0, !0), (16, 4, !0), (32, 0, !0)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    if setxattr(&out, ACL, &acl, XattrFlags::empty()).is_err() {
        return not_run("an export over a file with an ACL", "the file system has none");
    }
    home.run("log export p out").quiet();
    let mut found = vec![0; acl.len()];
    getxattr(&out, ACL, &mut found[..]).unwrap();
    assert_eq!(found, acl);
}
