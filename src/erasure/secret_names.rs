//! Recognizes column and field names that suggest a password, token, government ID or account
//! number.

use std::collections::HashSet;
use std::sync::LazyLock;

/// Terms that match one word of a name, or two adjacent words.
const SECRET_TERMS: &str = "passphrase passcode pwd pwhash passhash bcrypt salt secret credential credentials token apitoken \
    authtoken accesstoken refreshtoken jwt authorization apikey accesskey privatekey sessionkey authkey activationkey \
    encryptionkey otp totp pin recoverycode recoverycodes backupcodes securityanswer ssn socialsecurity taxid taxpayerid \
    nationalid nationalinsurance passport driverlicense driverslicense drivinglicence cardnumber cardno ccnumber creditcard \
    cvv cvc iban accountnumber bankaccount";
/// Final words of names that describe a secret without holding it, such as `password_changed_at`.
const METADATA_SUFFIXES: &str = "at on date time count attempts type id expires expiry expiration enabled required changed \
    updated last4 brand country status";

/// Splits `snake_case`, `camelCase` and `SSNNumber` into lowercase words.
pub(crate) fn split_words(name: &str) -> Vec<String> {
    let mut spaced = String::with_capacity(name.len() + 4);
    let (mut previous, mut chars) = (' ', name.chars().peekable());
    while let Some(c) = chars.next() {
        let ends_acronym = chars.peek().is_some_and(|next| next.is_lowercase());
        if c.is_uppercase() && (previous.is_lowercase() || ends_acronym) {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            ' '
        });
        previous = c;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Returns whether the name of a column or field suggests a secret.
pub fn is_secret_name(name: &str) -> bool {
    static TERMS: LazyLock<HashSet<&str>> = LazyLock::new(|| SECRET_TERMS.split(' ').collect());
    let words = split_words(name);
    let Some((last, before)) = words.split_last() else {
        return false;
    };
    let is_term = |word: &String| {
        TERMS.contains(word.as_str()) || word.contains("password") || word.contains("passwd")
    };
    let is_pair = |pair: &[String]| TERMS.contains(pair.concat().as_str());
    // `tax_id` is a secret although `token_id` is not.
    if words.windows(2).next_back().is_some_and(is_pair) || (before.is_empty() && last == "pass") {
        return true;
    }
    (words.iter().any(is_term) || words.windows(2).any(is_pair))
        && !METADATA_SUFFIXES.split(' ').any(|suffix| suffix == last)
}
