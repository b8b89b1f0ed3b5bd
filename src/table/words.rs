//! What people call the columns of a table, in the languages that cost little.
//!
//! Owns the lists. A word that isn't here can still be told by a setting.

use std::collections::HashSet;
use std::sync::LazyLock;

use unicode_normalization::UnicodeNormalization as _;

/// A word as it is compared: letters and digits alone, without accents, in lower case.
#[must_use]
pub fn plain(text: &str) -> String {
    let letters = text.nfkd().flat_map(char::to_lowercase);
    let mut plain = String::new();
    for c in letters.filter(|c| c.is_alphanumeric()) {
        match c {
            'ß' => plain.push_str("ss"),
            'æ' => plain.push_str("ae"),
            'ø' => plain.push('o'),
            'ł' => plain.push('l'),
            'ı' => plain.push('i'),
            other => plain.push(other),
        }
    }
    plain
}

/// Names of identifiers that mean the same, whatever a workflow calls them.
const IDENTIFIERS: [&str; 5] = [
    // E-mail addresses.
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

/// The day on which a request came in.
const RECEIVED: &str = "received receivedat receivedon receiveddate datereceived dateofreceipt receiptdate requestdate daterequested \
     dateofrequest requestedat requestedon submitted submittedat submittedon submissiondate timestamp zeitstempel eingang \
     eingangsdatum eingangam eingegangen eingegangenam antragsdatum anfragedatum datederception datedereception recule \
     datedelademande datededemande horodateur fechaderecepcion fecharecepcion fechadesolicitud fechadelasolicitud recibido \
     recibidoel marcatemporal datadiricezione dataricezione datarichiesta datadellarichiesta ricevutoil ontvangen ontvangenop \
     ontvangstdatum datumontvangst datarecebimento datadorecebimento datadopedido datadasolicitacao recebidoem datawplywu \
     dataotrzymania modtaget mottatt mottagen vastaanotettu 受付日 受領日 收到日期 接收日期 접수일 датаполучения";
/// What may be that day, if nothing else is.
const DATE: &str = "date day datum tag fecha data dato pvm 日付 日期 날짜 дата";
/// What is asked for.
const KIND: &str = "kind request requesttype typeofrequest requestkind type right action art artderanfrage artdesantrags antrag antragsart \
     anliegen anfrage anfragetyp typ betroffenenrecht recht demande typededemande typedelademande droit solicitud tipo \
     tipodesolicitud derecho richiesta tipodirichiesta tiporichiesta diritto verzoek soortverzoek typeverzoek pedido \
     tipodepedido tipodesolicitacao direito rodzajzadania typzadania wniosek 請求の種類 種類 请求类型 类型 요청유형 типзапроса";
/// Under which law.
const LAW: &str = "law laws regime regimes regulation legislation jurisdiction gesetz gesetze loi reglement ley normativa legge normativaapplicabile \
     wet lei ustawa 法律 法規 закон";

/// Names of a column with the data subject's own text. Names for staff notes are deliberately missing.
const MESSAGE: &str = "message messagetext consumermessage customermessage requestdetails requesttext nachricht mensaje messaggio mensagem";
/// Names of a column with the processing status in a request tracker.
const STATUS: &str = "status stage requeststatus requeststage requeststate ticketstatus casestatus currentstatus progress outcome \
     decision resolution disposition verified verification verificationstatus identityverified idverified approved approval \
     approvalstatus legalhold hold onhold withdrawn rejected completed done bearbeitungsstand bearbeitungsstatus erledigt statut \
     estatus stato";

/// What a column may say besides who a person is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The day on which the request came in.
    Received,
    /// What may be that day.
    Date,
    /// What is asked for.
    Kind,
    /// Under which law.
    Law,
    /// The data subject's own text.
    Message,
    /// The processing status in a request tracker.
    Status,
}

/// The same lists as words are compared: made once, since many cells are looked at.
struct Lists {
    identifiers: Vec<HashSet<String>>,
    topics: [(HashSet<String>, Topic); 6],
}

static LISTS: LazyLock<Lists> = LazyLock::new(|| {
    let set = |list: &str| list.split_ascii_whitespace().map(plain).collect();
    Lists {
        identifiers: IDENTIFIERS.iter().map(|list| set(list)).collect(),
        topics: [
            (set(RECEIVED), Topic::Received),
            (set(DATE), Topic::Date),
            (set(KIND), Topic::Kind),
            (set(LAW), Topic::Law),
            (set(MESSAGE), Topic::Message),
            (set(STATUS), Topic::Status),
        ],
    }
});

/// What a column of this name is about.
#[must_use]
pub fn topic(name: &str) -> Option<Topic> {
    let name = plain(name);
    let mut lists = LISTS.topics.iter();
    let found = lists.find(|(list, _)| list.contains(&name));
    found.map(|(_, topic)| *topic)
}

/// Whether two names mean the same identifier.
#[must_use]
pub fn same_identifier(one: &str, other: &str) -> bool {
    let (one, other) = (plain(one), plain(other));
    let mut lists = LISTS.identifiers.iter();
    (one == other && !one.is_empty())
        || lists.any(|list| list.contains(&one) && list.contains(&other))
}

/// How an identifier is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writing {
    /// As an e-mail address.
    Address,
    /// As a telephone number.
    Telephone,
    /// As a number, or in any other way.
    Other,
}

impl Writing {
    /// Of an identifier of this name.
    #[must_use]
    pub fn of(identifier: &str) -> Self {
        if is_email(identifier) {
            Self::Address
        } else if same_identifier(identifier, "phone") {
            Self::Telephone
        } else {
            Self::Other
        }
    }
}

/// Whether an identifier is an e-mail address.
#[must_use]
pub fn is_email(identifier: &str) -> bool {
    same_identifier(identifier, "email")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_known_however_it_is_written() {
        for name in [
            "E-Mail",
            " e mail ",
            "E-MAIL-ADRESSE",
            "Ｅｍａｉｌ",
            "メールアドレス",
        ] {
            assert!(same_identifier(name, "email"), "{name}");
        }
        for name in [
            "Customer ID",
            "customer_id",
            "Kunden-Nr.",
            "N° client",
            "Número de cliente",
        ] {
            assert!(same_identifier(name, "customerId"), "{name}");
        }
        assert!(!same_identifier("E-Mail", "customerId"));
        assert!(!same_identifier("", "-"));
        assert_eq!(topic("Eingegangen am"), Some(Topic::Received));
        assert_eq!(topic("Date de réception"), Some(Topic::Received));
        assert_eq!(topic("Request type"), Some(Topic::Kind));
        assert_eq!(topic("Geburtsdatum"), None);
    }
}
