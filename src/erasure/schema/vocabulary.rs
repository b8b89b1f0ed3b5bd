//! Guesses from English names and from types what a table or column holds. Terms match whole
//! words, so that `ip` does not match `description`.

use std::collections::HashSet;
use std::sync::LazyLock;

use super::{Column, Table, TypeClass};
use crate::secret_names::{is_secret_name, split_words};

type Terms = LazyLock<HashSet<&'static str>>;

macro_rules! terms {
    ($text:literal) => {
        LazyLock::new(|| $text.split(' ').collect())
    };
}

/// Personal data in a column of any type but a boolean.
static BIRTH: Terms = terms!("birth birthday birthdate dateofbirth dob born");
/// Personal data that can be stored as a number.
static PERSONAL_NUMBERS: Terms = terms!(
    "phone phonenumber telephone tel mobile cellphone msisdn fax ssn socialsecurity taxid nationalid passport cardnumber \
     creditcard accountnumber zip zipcode postcode postalcode salary gender sex ip"
);
static PHONE: Terms =
    terms!("phone phonenumber telephone tel mobile mobilenumber cellphone msisdn");
static PERSONAL_TEXT: Terms = terms!(
    "email emails mail emailaddress firstname lastname middlename fullname givenname familyname maidenname surname forename \
     realname nickname username login customername contactname authorname recipientname holdername address addr addressline \
     street ipaddress ipaddr useragent iban licenseplate driverlicense driverslicense nationality ethnicity religion \
     diagnosis avatar vcard password passwd"
);
/// Personal data only in a row that describes a person.
static PROFILE: Terms = terms!(
    "name displayname handle city town line location latitude longitude lat lon lng photo picture website homepage company \
     employer age"
);
/// Final words of names that describe personal data without holding it, such as `email_template`.
static METADATA: Terms = terms!(
    "id uuid type kind status state count counter attempts template subject format enabled verified confirmed required \
     notification notifications frequency host server port provider method mode policy at ts version"
);
/// Text that users write, and serialized records.
static FREE_TEXT: Terms = terms!(
    "body comment comments message note notes text content bio biography signature payload json params"
);
/// Text that is worth a review only in rows that are related to a data subject.
static RELATED_TEXT: Terms = terms!(
    "data value description about reason summary preferences settings metadata details args arguments changes"
);
/// Roles of the person whom a row belongs to.
pub static OWNER_ROLES: Terms = terms!("user owner author");
/// Roles of a person who originates a row, which can concern others too.
pub static ORIGIN_ROLES: Terms = terms!(
    "sender actor poster uploader buyer requester initiator startuser submitter commenter voter doer performer requestor fromuser"
);
static OTHER_ROLES: Terms = terms!(
    "by creator updater modifier editor assignee assignedto recipient receiver reviewer approver moderator manager reporter \
     inviter invitee follower followee friend seller principal whodunnit"
);
pub static PEOPLE_TABLES: Terms = terms!(
    "user customer client person employee staff patient student guest lead candidate applicant subscriber visitor passenger"
);
pub static SHARED_TABLES: Terms = terms!(
    "organization organisation org company tenant team workspace project group room channel forum community store shop site \
     department household conversation"
);
pub static FINANCIAL_TABLES: Terms =
    terms!("invoice payment refund receipt payout transaction ledger");
/// Tables that can stand for a person next to the table of data subjects.
pub static ACCOUNT_TABLES: Terms = terms!("account actor profile principal member");
pub static AUTHORED_TABLES: Terms = terms!(
    "comment message note post review reply answer feedback article attachment upload draft annotation question \
     bookmark favorite share revision transaction activity history log"
);
/// Work whose "owner" is only the person in charge of it.
pub static WORK_TABLES: Terms = terms!("ticket task issue case incident bug deal opportunity");
/// Records of the dealings with one person.
pub static PRIVATE_TABLES: Terms =
    terms!("order cart basket booking reservation purchase subscription");
/// Tables in which an account can keep the rest of its person.
pub static IDENTITY_TABLES: Terms = terms!("person partner party contact identity entity");
/// Words that mark an ID as another system's.
pub static EXTERNAL: Terms = terms!(
    "external ext remote provider original legacy ldap oauth sso google github gitlab facebook twitter slack discord telegram stripe"
);
/// Tables that hold a part of the row that refers to them.
pub static PART_TABLES: Terms = terms!("comment content text profile signature");
/// Final words of the columns that name an entry of a catalog.
static LABELS: Terms =
    terms!("name code slug label title key version id app model locale language");
/// Words in the name of a table that lists the people whom a row belongs to.
pub static JOINT_OWNERS: Terms = terms!("author speaker owner holder applicant recipient to");
static FILE_TABLES: Terms = terms!("file image photo picture avatar blob attachment upload");
/// Tables that tend to hold serialized data about users.
static ACTIVITY_TABLES: Terms = terms!("session audit log history job queue outbox inbox token ip");

fn singularize(word: &str) -> String {
    if word == "people" {
        return "person".into();
    }
    let endings = [
        ("ies", "y"),
        ("sses", "ss"),
        ("xes", "x"),
        ("tches", "tch"),
        ("ss", "ss"),
        ("us", "us"),
        ("s", ""),
    ];
    let singular = endings
        .iter()
        .find_map(|(plural, singular)| Some(format!("{}{singular}", word.strip_suffix(plural)?)));
    singular.unwrap_or_else(|| word.to_owned())
}

/// Returns whether a word, or two adjacent words, are among `terms`.
fn contains_term(words: &[String], terms: &Terms) -> bool {
    words.iter().any(|word| terms.contains(word.as_str()))
        || words
            .windows(2)
            .any(|pair| terms.contains(pair.concat().as_str()))
}

fn ends_with_term(words: &[String], terms: &Terms) -> bool {
    let pair = words.windows(2).next_back();
    words
        .last()
        .is_some_and(|word| terms.contains(word.as_str()))
        || pair.is_some_and(|pair| terms.contains(pair.concat().as_str()))
}

/// Returns whether the words name a person's role, as `created_by` does.
pub fn is_role(words: &[String]) -> bool {
    [&OWNER_ROLES, &ORIGIN_ROLES, &OTHER_ROLES]
        .iter()
        .any(|roles| ends_with_term(words, roles))
}

impl Table {
    /// Returns the words of the name, in the singular.
    pub(crate) fn name_words(&self) -> Vec<String> {
        split_words(&self.bare_name)
            .iter()
            .map(|word| singularize(word))
            .collect()
    }

    /// Returns what one row is: `user` for `auth_users`.
    pub(crate) fn noun(&self) -> String {
        match self.name_words().as_slice() {
            [.., noun, last]
                if ["table", "tbl"].contains(&last.as_str())
                    || last == "entity" && PEOPLE_TABLES.contains(noun.as_str()) =>
            {
                noun.clone()
            }
            words => words.last().cloned().unwrap_or_default(),
        }
    }

    /// Returns whether a role names the person who makes a row, as `reviewer` does for `reviews`.
    pub(crate) fn is_made_by(&self, role: &str) -> bool {
        let stem = role.strip_suffix("er").or(role.strip_suffix("or"));
        let noun = self.noun();
        stem.is_some_and(|stem| stem.len() > 2 && noun.starts_with(stem) && noun != role)
    }

    /// Returns the abbreviation with which every column starts, such as `rev` in `revision`.
    pub(crate) fn column_prefix(&self) -> Option<&str> {
        let mut prefixes = self.columns.iter().map(|c| Some(c.name.split_once('_')?.0));
        let first = prefixes.next()??;
        let is_abbreviation = first.len() <= 3 || self.bare_name.get(..3) == first.get(..3);
        (is_abbreviation && self.columns.len() > 1 && prefixes.all(|p| p == Some(first)))
            .then_some(first)
    }

    /// Returns whether each row appears to be a person, unlike the rows of `team_users`.
    pub(crate) fn holds_people(&self) -> bool {
        let noun = self.noun();
        (PEOPLE_TABLES.contains(noun.as_str()) && self.name_words().len() == 1)
            || ((PEOPLE_TABLES.contains(noun.as_str()) || noun == "member")
                && self.columns.iter().any(Column::is_profile))
    }

    /// Returns whether a column is the email address or phone number of the person in its row. A name such as
    /// `manager_email` or `unconfirmed_email` can hold another person's.
    pub(crate) fn is_own_contact(&self, column: &Column) -> bool {
        let name = column.name_words().concat();
        let name = name.strip_prefix(&self.noun()).unwrap_or(&name);
        PHONE.contains(name)
            || column.is_email() && matches!(name.trim_end_matches("address"), "email" | "mail")
    }

    pub(crate) fn holds_files(&self) -> bool {
        FILE_TABLES.contains(self.noun().as_str())
    }

    pub(crate) fn records_activity(&self) -> bool {
        contains_term(&self.name_words(), &ACTIVITY_TABLES)
            && self.columns.iter().any(|c| c.class() == TypeClass::Text)
    }

    /// Returns the names of the columns that satisfy `predicate`, separated by commas.
    pub(crate) fn list_columns(&self, predicate: impl Fn(&Column) -> bool) -> Option<String> {
        let columns = self.columns.iter().filter(|column| predicate(column));
        let names: Vec<&str> = columns.map(|column| column.name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }
}

impl Column {
    /// Returns the words of the name, without numbering such as that of `address2`.
    fn name_words(&self) -> Vec<String> {
        split_words(&self.name.replace(|c: char| c.is_ascii_digit(), "_"))
    }

    /// Returns the words that name what the column refers to, and whether the name marks a key:
    /// `user` for `user_id`, `userid` and `id_user`.
    pub(crate) fn referent(&self) -> (Vec<String>, bool) {
        let mut words = self.name_words();
        let count = words.len();
        words.retain(|word| {
            !["id", "ids", "uid", "uuid", "guid", "fk", "pk"].contains(&word.as_str())
        });
        let mut is_key = words.len() < count;
        if !is_key
            && let Some(last) = words.last_mut()
            && let Some(stem) = last.strip_suffix("id")
        {
            *last = stem.to_owned();
            is_key = true;
        }
        if is_key && let Some(last) = words.last_mut() {
            *last = singularize(last);
        }
        (words, is_key)
    }

    /// Returns whether the column appears to hold personal data, in any table.
    pub(crate) fn is_personal(&self) -> bool {
        let words = self.name_words();
        let has = |terms: &Terms| {
            ends_with_term(&words, terms)
                || (contains_term(&words, terms) && !ends_with_term(&words, &METADATA))
        };
        match self.class() {
            TypeClass::Network => true,
            TypeClass::Boolean | TypeClass::Uuid => false,
            TypeClass::Time => contains_term(&words, &BIRTH),
            TypeClass::Number => has(&BIRTH) || has(&PERSONAL_NUMBERS),
            _ => has(&BIRTH) || has(&PERSONAL_NUMBERS) || has(&PERSONAL_TEXT),
        }
    }

    /// Returns whether the column appears to hold personal data, given that its row is about a person.
    pub(crate) fn is_profile(&self) -> bool {
        self.is_personal()
            || (self.class() != TypeClass::Boolean && ends_with_term(&self.name_words(), &PROFILE))
    }

    pub(crate) fn is_email(&self) -> bool {
        let name = self.name_words().concat();
        self.class() == TypeClass::Text && (name.ends_with("mail") || name.ends_with("mailaddress"))
    }

    pub(crate) fn is_phone(&self) -> bool {
        self.is_matchable() && ends_with_term(&self.name_words(), &PHONE)
    }

    pub(crate) fn is_secret(&self) -> bool {
        !matches!(self.class(), TypeClass::Boolean | TypeClass::Time) && is_secret_name(&self.name)
    }

    /// Returns whether the name marks someone who has only a part in a row, as `assigned_user` does.
    pub(crate) fn names_participant(&self) -> bool {
        self.name_words().iter().any(|word| {
            word.ends_with("ed")
                || ["by", "other", "target", "to", "last", "default"].contains(&word.as_str())
        })
    }

    pub(crate) fn names_owner(&self) -> bool {
        !self.names_participant()
            && [&OWNER_ROLES, &ORIGIN_ROLES, &PEOPLE_TABLES]
                .iter()
                .any(|terms| ends_with_term(&self.referent().0, terms))
    }

    /// Returns whether the column names the person who wrote or sent its row, as `sender_name` does.
    pub(crate) fn names_origin(&self) -> bool {
        self.is_matchable()
            && self
                .referent()
                .0
                .first()
                .is_some_and(|word| word == "author" || ORIGIN_ROLES.contains(word.as_str()))
    }

    pub(crate) fn is_metadata(&self) -> bool {
        self.type_name == "enum"
            || ends_with_term(&self.name_words(), &METADATA)
                && !["id", "subject"]
                    .iter()
                    .any(|end| self.name.to_lowercase().ends_with(end))
    }

    pub(crate) fn is_label(&self) -> bool {
        self.is_text_named(&LABELS) && !self.is_personal() && !self.is_secret()
    }

    pub(crate) fn is_free_text(&self) -> bool {
        self.class() == TypeClass::Document || self.is_text_named(&FREE_TEXT)
    }

    /// Returns whether the column can hold personal data, given that its row is a data subject's.
    pub(crate) fn is_content(&self) -> bool {
        self.is_profile()
            || self.is_secret()
            || self.is_free_text()
            || self.is_text_named(&RELATED_TEXT)
    }

    fn is_text_named(&self, terms: &Terms) -> bool {
        (self.class() == TypeClass::Text || self.type_name == "bytea")
            && ends_with_term(&self.name_words(), terms)
    }
}
