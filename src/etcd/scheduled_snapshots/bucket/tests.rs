mod copying;

use std::process::Command;

use super::*;
use crate::host::installed_shells_for_tests;

fn run_in_all_shells(program: &str) -> String {
    let text = format!("set -eu\n{S3_FUNCTIONS}{program}");
    let mut reported = Vec::new();
    for shell in installed_shells_for_tests() {
        let output = Command::new(shell[0]).args(&shell[1..]).args(["-c", &text]).output().unwrap();
        assert!(output.status.success(), "{shell:?}: {output:?}");
        reported.push(String::from_utf8(output.stdout).unwrap());
    }
    reported.dedup();
    assert_eq!(reported.len(), 1, "the shells differ: {reported:?}");
    reported.remove(0)
}

/// The values are test cases 2 and 6 of RFC 4231.
#[test]
fn the_shell_computes_hmac_as_in_rfc_4231() {
    let short = "printf 'what do ya want for nothing?' | hmac \"$(printf Jefe | hexadecimal)\"";
    assert_eq!(run_in_all_shells(short).trim(), "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843");
    let key = "aa".repeat(131);
    let long = format!("printf 'Test Using Larger Than Block-Size Key - Hash Key First' | hmac {key}");
    assert_eq!(run_in_all_shells(&long).trim(), "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54");
}

/// The example "GET Bucket (List Objects)" of Amazon's documentation of Signature Version 4.
#[test]
fn a_request_is_signed_as_amazons_example() {
    let example = "s3_endpoint=https://examplebucket.s3.amazonaws.com s3_region=us-east-1
            s3_secret_key=wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY
            s3_token= md5= now=20130524T000000Z body=$(digest </dev/null)
            signature GET / 'max-keys=2&prefix=J'";
    assert_eq!(run_in_all_shells(example).trim(), "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7");
}

#[test]
fn special_characters_of_shells_and_urls_are_refused() {
    for (part, good) in [
        (BucketSettingKind::Endpoint, "https://s3.eu-central-1.amazonaws.com"),
        (BucketSettingKind::Endpoint, "https://10.0.0.5:9000"),
        (BucketSettingKind::Endpoint, "https://[2001:db8::5]:9000"),
        (BucketSettingKind::Endpoint, "https://[2001:db8::5]"),
        (BucketSettingKind::BucketName, "my.backups_1"),
        (BucketSettingKind::Directory, "etcd/main"),
        (BucketSettingKind::AccessKey, "AKIAIOSFODNN7EXAMPLE"),
    ] {
        assert_eq!(part.check(good), Ok(()), "{good}");
    }
    for (part, bad) in [
        (BucketSettingKind::Endpoint, "http://s3.example.com"),
        (BucketSettingKind::Endpoint, "s3.example.com"),
        (BucketSettingKind::Endpoint, "https://s3.example.com/backups"),
        (BucketSettingKind::Endpoint, "https://s3.example.com:443"),
        (BucketSettingKind::Endpoint, "https://s3.example.com:"),
        (BucketSettingKind::Endpoint, "https://user@s3.example.com"),
        (BucketSettingKind::Endpoint, "https://$(id)"),
        (BucketSettingKind::BucketName, "my backups"),
        (BucketSettingKind::BucketName, ""),
        (BucketSettingKind::BucketName, "-rf"),
        (BucketSettingKind::Directory, "etcd//main"),
        (BucketSettingKind::Directory, "/etcd"),
        (BucketSettingKind::Directory, "etcd/../other"),
        (BucketSettingKind::Region, "eu;id"),
        (BucketSettingKind::AccessKey, "a b"),
        (BucketSettingKind::AccessKey, "a\nb"),
    ] {
        assert!(part.check(bad).is_err(), "{bad:?}");
    }
}
