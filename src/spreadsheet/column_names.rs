//! Recognizes the column names in an imported spreadsheet of privacy requests, in many languages:
//! identifiers of the data subject (such as an email address), date received, request type, law,
//! message and status.
//!
//! The user can map a name that is not listed here with the `column` setting.

use std::collections::HashSet;
use std::sync::LazyLock;

use unicode_normalization::UnicodeNormalization as _;

/// Normalizes text for comparison: keeps only letters and digits, removes accents and converts to
/// lowercase.
#[must_use]
pub fn normalize(text: &str) -> String {
    let letters = text.nfkd().flat_map(char::to_lowercase);
    let mut normalized = String::new();
    for c in letters.filter(|c| c.is_alphanumeric()) {
        match c {
            'ß' => normalized.push_str("ss"),
            'æ' => normalized.push_str("ae"),
            'ø' => normalized.push('o'),
            'ł' => normalized.push('l'),
            'ı' => normalized.push('i'),
            other => normalized.push(other),
        }
    }
    normalized
}

/// Splits text into normalized words.
pub(crate) fn normalized_words(text: &str) -> Vec<String> {
    // Compose first, because some applications store a letter and its accent as separate code
    // points.
    let text: String = text.nfkc().collect();
    let words = text.split(|c: char| !c.is_alphanumeric()).map(normalize);
    words.filter(|word| !word.is_empty()).collect()
}

/// Groups of identifier names that are equivalent, so that a column matches whichever name the
/// `RightsWorkflow` resource uses.
const IDENTIFIER_SYNONYMS: [&str; 5] = [
    // Email addresses.
    "email emails mail emailaddress emailaddresses mailaddress emailid customeremail useremail consumeremail consumeremailaddress \
     customeremailaddress subjectemail datasubjectemail datasubjectemailaddress clientemail emailadresse mailadresse \
     courriel adresseemail adressemail adressecourriel adresseelectronique correo correoelectronico direcciondecorreo \
     direcciondecorreoelectronico posta postaelettronica indirizzoemail indirizzomail emailadres mailadres epost epostadress \
     epostadresse adresemail enderecodeemail eposta epostaadresi sahkoposti メール メールアドレス 電子メール 邮箱 电子邮件 电子邮箱 \
     電子郵件 이메일 почта электроннаяпочта",
    // Customer numbers.
    "customer customerid customerno customernr customernum customernumber customercode custid custno client clientid clientno \
     clientnumber kunde kundennummer kundennr kundenid kdnr kdnummer numerodeclient numeroclient noclient nclient idclient \
     codeclient numerodecliente numerocliente ncliente idcliente codigodecliente codicecliente klantnummer klantnr klantid \
     kundenummer kundnummer numerklienta nrklienta idklienta asiakasnumero musterino 顧客番号 顧客id 客户编号 客户id 客戶編號 고객번호 \
     номерклиента",
    // Telephone numbers.
    "phone phonenumber phoneno telephone telephonenumber tel telno mobile mobilenumber mobilephone cell cellphone telefon \
     telefonnummer telefonnr handy handynummer mobil mobilnummer mobiltelefon rufnummer telefono numerodetelefono movil celular \
     portable numerodetelephone telefoonnummer puhelin numertelefonu 電話番号 电话 电话号码 手机 전화번호 телефон",
    // Accounts.
    "account accountid accountno accountnumber accountnr user userid userno usernumber login benutzer benutzerid nutzerid \
     utilisateur idutilisateur usuario idusuario iddeusuario utente idutente gebruiker gebruikersid",
    // Names.
    "name fullname names nameoftheperson vollstandigername vorundnachname nom nometprenom nomcomplet nombre nombrecompleto \
     nombreyapellidos nome nomecompleto nomeecognome naam volledigenaam navn namn imieinazwisko 氏名 名前 姓名 이름 имя",
];

/// Names of a column with the date received.
const RECEIVED_NAMES: &str = "received receivedat receivedon receiveddate datereceived dateofreceipt receiptdate requestdate daterequested \
     dateofrequest requestedat requestedon submitted submittedat submittedon submissiondate timestamp zeitstempel eingang \
     eingangsdatum eingangam eingegangen eingegangenam antragsdatum anfragedatum datederception datedereception recule \
     datedelademande datededemande horodateur fechaderecepcion fecharecepcion fechadesolicitud fechadelasolicitud recibido \
     recibidoel marcatemporal datadiricezione dataricezione datarichiesta datadellarichiesta ricevutoil ontvangen ontvangenop \
     ontvangstdatum datumontvangst datarecebimento datadorecebimento datadopedido datadasolicitacao recebidoem datawplywu \
     dataotrzymania modtaget mottatt mottagen vastaanotettu 受付日 受領日 收到日期 接收日期 접수일 датаполучения";
/// Generic names of a date column, which is used as the date received if no column has a more
/// specific name.
const DATE_NAMES: &str = "date day datum tag fecha data dato pvm 日付 日期 날짜 дата";
/// Names of a column with the request type.
const REQUEST_TYPE_NAMES: &str = "kind request requesttype typeofrequest requestkind type right action art artderanfrage artdesantrags antrag antragsart \
     anliegen anfrage anfragetyp typ betroffenenrecht recht demande typededemande typedelademande droit solicitud tipo \
     tipodesolicitud derecho richiesta tipodirichiesta tiporichiesta diritto verzoek soortverzoek typeverzoek pedido \
     tipodepedido tipodesolicitacao direito rodzajzadania typzadania wniosek 請求の種類 種類 请求类型 类型 요청유형 типзапроса";
/// Names of a column with the applicable law.
const LAW_NAMES: &str = "law laws regime regimes regulation legislation jurisdiction gesetz gesetze loi reglement ley normativa legge normativaapplicabile \
     wet lei ustawa 法律 法規 закон";

/// Names of a column with the data subject's own text. Names for staff notes are deliberately
/// omitted.
const MESSAGE_NAMES: &str = "message messagetext consumermessage customermessage requestdetails requesttext nachricht mensaje messaggio mensagem";
/// Names of a column with the processing status in a request tracker.
const STATUS_NAMES: &str = "status stage requeststatus requeststage requeststate ticketstatus casestatus currentstatus progress outcome \
     decision resolution disposition verified verification verificationstatus identityverified idverified approved approval \
     approvalstatus legalhold hold onhold withdrawn rejected completed done bearbeitungsstand bearbeitungsstatus erledigt statut \
     estatus stato";

/// The content that a column's name suggests, other than an identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnTopic {
    /// The date on which the request was received.
    Received,
    /// A generic date, which may be the date received.
    Date,
    RequestType,
    Law,
    /// The data subject's own text.
    Message,
    /// The processing status in a request tracker.
    Status,
}

/// The name lists in normalized form, computed once because many cells are compared with them.
struct NormalizedNames {
    identifiers: Vec<HashSet<String>>,
    topics: [(HashSet<String>, ColumnTopic); 6],
}

static NORMALIZED_NAMES: LazyLock<NormalizedNames> = LazyLock::new(|| {
    let set = |list: &str| list.split_ascii_whitespace().map(normalize).collect();
    NormalizedNames {
        identifiers: IDENTIFIER_SYNONYMS.iter().map(|list| set(list)).collect(),
        topics: [
            (set(RECEIVED_NAMES), ColumnTopic::Received),
            (set(DATE_NAMES), ColumnTopic::Date),
            (set(REQUEST_TYPE_NAMES), ColumnTopic::RequestType),
            (set(LAW_NAMES), ColumnTopic::Law),
            (set(MESSAGE_NAMES), ColumnTopic::Message),
            (set(STATUS_NAMES), ColumnTopic::Status),
        ],
    }
});

/// Returns the topic that a column name suggests.
#[must_use]
pub fn column_topic(name: &str) -> Option<ColumnTopic> {
    let name = normalize(name);
    let mut lists = NORMALIZED_NAMES.topics.iter();
    let found = lists.find(|(list, _)| list.contains(&name));
    found.map(|(_, topic)| *topic)
}

/// Returns whether two names refer to the same identifier.
#[must_use]
pub fn is_same_identifier(left: &str, right: &str) -> bool {
    let (left, right) = (normalize(left), normalize(right));
    let mut lists = NORMALIZED_NAMES.identifiers.iter();
    (left == right && !left.is_empty())
        || lists.any(|list| list.contains(&left) && list.contains(&right))
}

/// The syntax of an identifier's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentifierFormat {
    Email,
    Phone,
    /// A number or any other text.
    Other,
}

impl IdentifierFormat {
    /// Infers the format from the identifier's name.
    #[must_use]
    pub fn from_name(identifier: &str) -> Self {
        if is_email_identifier(identifier) {
            Self::Email
        } else if is_same_identifier(identifier, "phone") {
            Self::Phone
        } else {
            Self::Other
        }
    }
}

/// Returns whether the identifier with this name holds email addresses.
#[must_use]
pub fn is_email_identifier(identifier: &str) -> bool {
    is_same_identifier(identifier, "email")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_column_names_in_any_spelling() {
        for name in [
            "E-Mail",
            " e mail ",
            "E-MAIL-ADRESSE",
            "Ｅｍａｉｌ",
            "メールアドレス",
        ] {
            assert!(is_same_identifier(name, "email"), "{name}");
        }
        for name in [
            "Customer ID",
            "customer_id",
            "Kunden-Nr.",
            "N° client",
            "Número de cliente",
        ] {
            assert!(is_same_identifier(name, "customerId"), "{name}");
        }
        assert!(!is_same_identifier("E-Mail", "customerId"));
        assert!(!is_same_identifier("", "-"));
        assert_eq!(column_topic("Eingegangen am"), Some(ColumnTopic::Received));
        assert_eq!(
            column_topic("Date de réception"),
            Some(ColumnTopic::Received)
        );
        assert_eq!(column_topic("Request type"), Some(ColumnTopic::RequestType));
        assert_eq!(column_topic("Geburtsdatum"), None);
    }
}
