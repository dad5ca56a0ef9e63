//! The plan's checks of configured and existing CAs: validity, trust in each other's certificates, and expiry. PURE.

use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use crate::config::field::Field;
use crate::config::refusals::{RefusalCode, SharedRefusal};
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS, CaModel, TLS};
use crate::config::warnings::SharedWarning;
use crate::etcd::certificates::{
    Ca, CertificateError, CertificateInfo, LeafRequest, PrivateKeyPem, ca_suitability, parse_all,
};
use crate::etcd::version::MinorVersion;
use crate::input::{find_common_mistake_in_key_text, normalize_whitespace};
use crate::plugin::diagnostics::{Diagnostic, Diagnostics, Severity};
use crate::plugin::path::Path;
use crate::plugin::value::Value;

/// How long before a CA expires a plan starts to warn. A rotation takes three applies, with days between them.
const EXPIRY_WARNING_PERIOD: Duration = Duration::days(90);

/// For the peer CA and the client CA: the field in `certificate_authorities`, and the attribute of `tls` in which a
/// user supplies it.
pub(crate) const CA_STATE_AND_CONFIG_FIELDS: [(Field<CaModel>, Field<String>); 2] = [
    (CLUSTER_CAS.peer(), TLS.peer_ca_certificate()),
    (CLUSTER_CAS.client(), TLS.client_ca_certificate()),
];

/// Checks the peer CA and the client CA: the certificates in `tls`, or else those in the cluster's state.
pub(crate) fn check_cas(prior: &Value, planned: &Value, now: OffsetDateTime) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let bundles = CA_STATE_AND_CONFIG_FIELDS.map(|(kind, attribute)| {
        let given = planned.get(CLUSTER.tls()).get(attribute);
        let (text, given) = match given {
            Value::String(text) => (text.as_str(), true),
            Value::Unknown => return None,
            _ => (ca_in_state(prior, kind).known(CA.certificate())?, false),
        };
        let at = CLUSTER.tls().to_path().join(attribute);
        let changes = |field| prior.get(CLUSTER.tls()).get(field) != planned.get(CLUSTER.tls()).get(field);
        let replaced = changes(attribute) || changes(TLS.ca_rotation()) || !prior.get(CLUSTER.rotation()).is_null();
        match parse_all(text) {
            Ok(all) => {
                let present = ca_in_state(prior, kind).get(CA.certificate());
                let runs = present.as_str().map(normalize_whitespace) == Some(normalize_whitespace(text));
                if given || !replaced {
                    diagnostics.append(check_ca_validity(kind, &all[0], (given, runs), now, &at));
                }
                if given && !runs && all[0].is_ca && all[0].not_after > now {
                    diagnostics.extend(
                        check_ca_by_issuing_test_certificate(kind, text, planned, now).map(|refusal| refusal.at(at)),
                    );
                }
                Some(all)
            }
            Err(error) => {
                diagnostics
                    .push(Diagnostic::error(format!("{attribute} can't be used"), error_as_sentence(&error)).at(at));
                None
            }
        }
    });
    if let [Some(peers), Some(clients)] = &bundles {
        let before = |attribute| prior.get(CLUSTER.tls()).get(attribute) == planned.get(CLUSTER.tls()).get(attribute);
        let known = !prior.is_null()
            && CA_STATE_AND_CONFIG_FIELDS
                .iter()
                .all(|(_, attribute)| before(*attribute));
        diagnostics.append(check_cas_are_separate(peers, clients, known));
        if !known && !diagnostics.has_errors() {
            diagnostics.append(refuse_swapped_cas(prior, peers, clients));
        }
    }
    diagnostics
}

/// Refuses a new CA if etcd would reject the certificates that it signs. If the servers are not known yet, the plan
/// during the apply tries their names.
fn check_ca_by_issuing_test_certificate(
    kind: Field<CaModel>,
    certificate: &str,
    planned: &Value,
    now: OffsetDateTime,
) -> Option<Diagnostic> {
    let topology = super::cluster::topology(planned, &Path::root(), &mut Diagnostics::new());
    let extra = planned.known(CLUSTER.tls().extra_names()).unwrap_or_default();
    let extra: Vec<String> = extra.iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let requests = topology.iter().flat_map(|topology| {
        topology
            .servers()
            .values()
            .map(|server| match kind == CLUSTER_CAS.peer() {
                true => LeafRequest::for_incoming_peers(server, topology.domain(), MinorVersion::NEWEST),
                false => {
                    LeafRequest::for_serving_clients(server, topology.domain()).with_extra_names_and_addresses(&extra)
                }
            })
    });
    let unfit = ca_suitability::find_ca_problem(certificate, &requests.collect::<Vec<_>>(), now)?;
    let detail = format!(
        "etcd would reject the certificates that this CA signs: {unfit}. This step changed nothing on any server. Use a different CA certificate, or leave \
         the attribute out to have the provider create a CA."
    );
    Some(
        Diagnostic::error(format!("The {kind} CA can't be used"), detail)
            .with_default_code(Some(RefusalCode::CaUnusable.into())),
    )
}

/// Refuses to make the present peer CA the client CA, or the reverse: certificates that it signed are still in use.
fn refuse_swapped_cas(prior: &Value, peers: &[CertificateInfo], clients: &[CertificateInfo]) -> Diagnostics {
    let present = |kind: Field<CaModel>| {
        let text = ca_in_state(prior, kind).known(CA.certificate());
        text.and_then(|text| parse_all(text).ok()).unwrap_or_default()
    };
    let of_peers = present(CLUSTER_CAS.peer());
    let of_clients = present(CLUSTER_CAS.client());
    let is_in =
        |one: &CertificateInfo, all: &[CertificateInfo]| all.iter().any(|other| other.public_key == one.public_key);
    let was_others = [(peers, &of_peers, &of_clients), (clients, &of_clients, &of_peers)]
        .into_iter()
        .find_map(|(now, own, others)| now.iter().find(|one| is_in(one, others) && !is_in(one, own)));
    let refused = was_others.map(|one| {
        Diagnostic::from(SharedRefusal::PeerAndClientCaSwapped {
            ca_subject: &one.subject,
        })
    });
    refused.into_iter().collect()
}

fn error_as_sentence(error: &CertificateError) -> String {
    let text = error.to_string();
    let mut letters = text.chars();
    let first = letters
        .next()
        .map(|letter| letter.to_uppercase().to_string())
        .unwrap_or_default();
    format!("{first}{}.", letters.as_str())
}

/// Checks that the certificate `first` is a CA, has not expired and does not expire soon. `is_user_supplied` means that
/// the user supplied it, and `is_used_by_cluster` that the cluster already uses it.
fn check_ca_validity(
    kind: Field<CaModel>,
    first: &CertificateInfo,
    (is_user_supplied, is_used_by_cluster): (bool, bool),
    now: OffsetDateTime,
    attribute_path: &Path,
) -> Diagnostics {
    let subject = &first.subject;
    let expiry = first.not_after.format(&Rfc3339).unwrap_or_default();
    if !first.is_ca {
        let error = CertificateError::NotACa {
            subject: subject.clone(),
        };
        return Diagnostic::error(format!("{attribute_path} can't be used"), error_as_sentence(&error))
            .at(attribute_path.clone())
            .into();
    }
    let kind = kind.to_string();
    if first.not_after <= now {
        return Diagnostic::from(SharedWarning::CaExpired {
            subject,
            peer_or_client: kind,
            expiry,
            attribute_path,
            is_user_supplied,
            is_used_by_cluster,
        })
        .into();
    }
    if first.not_after - now < EXPIRY_WARNING_PERIOD {
        let days_left = (first.not_after - now).whole_days();
        return Diagnostic::from(SharedWarning::CaExpiresSoon {
            subject,
            peer_or_client: kind,
            expiry,
            attribute_path,
            is_user_supplied,
            days_left,
        })
        .into();
    }
    Diagnostics::new()
}

/// Reports a peer CA and a client CA that are the same, or of which one signed the other. Members trust every
/// certificate of a bundle, and what those signed: Go treats an intermediate one as a root. If the cluster already has
/// these CAs (`known`), this is only a warning.
fn check_cas_are_separate(peers: &[CertificateInfo], clients: &[CertificateInfo], known: bool) -> Diagnostics {
    let signs = |one: &CertificateInfo, other: &CertificateInfo| {
        one.public_key == other.public_key || other.names_as_issuer(one)
    };
    let pairs = peers
        .iter()
        .flat_map(|peer| clients.iter().map(move |client| (peer, client)));
    let mut reasons = pairs.filter_map(|(peer, client)| {
        if peer.public_key == client.public_key {
            Some(format!("{} is in both", peer.subject))
        } else if signs(peer, client) {
            Some(format!(
                "the peer CA {} signed the client CA {}",
                peer.subject, client.subject
            ))
        } else if signs(client, peer) {
            Some(format!(
                "the client CA {} signed the peer CA {}",
                client.subject, peer.subject
            ))
        } else {
            None
        }
    });
    let Some(reason) = reasons.next() else {
        return warn_if_client_ca_may_chain_to_peer_ca(peers, clients);
    };
    let severity = if known { Severity::Warning } else { Severity::Error };
    Diagnostic::from(SharedWarning::PeersAndClientsShareCa { reason, severity }).into()
}

/// Warns if the client CA may chain to the peer CA through an intermediate CA that is in neither bundle. A client can
/// send that one along.
fn warn_if_client_ca_may_chain_to_peer_ca(peers: &[CertificateInfo], clients: &[CertificateInfo]) -> Diagnostics {
    // The chain would have two intermediates: the unknown CA and the client CA.
    let leads_far = |peer: &&CertificateInfo| peer.max_intermediate_cas.is_none_or(|between| between >= 2);
    let possible = clients.iter().find_map(|client| {
        if client.names_as_issuer(client) || clients.iter().any(|other| client.names_as_issuer(other)) {
            return None;
        }
        // If both have the same issuer, that issuer is above the peer CA, not below it.
        let peer = peers
            .iter()
            .filter(leads_far)
            .find(|peer| peer.issuer != client.issuer)?;
        Some((client, peer))
    });
    let Some((client_ca, peer_ca)) = possible else {
        return Diagnostics::new();
    };
    Diagnostic::from(SharedWarning::ClientCaHasUnknownIssuer { client_ca, peer_ca }).into()
}

/// Returns an error if no private key in `keys`, one or more PEM blocks, matches the CA. `attribute` is the member's
/// attribute that has the keys, or `None` if they are in the provider's `certificate_authorities`.
pub fn check_ca_private_key(
    cluster: &Value,
    kind: Field<CaModel>,
    keys: Option<&str>,
    attribute: Option<Field<String>>,
) -> Option<Diagnostic> {
    let keys = keys?;
    let name = cluster.known(CLUSTER.name())?;
    let certificate = ca_in_state(cluster, kind).known(CA.certificate())?;
    let next = ca_in_state(cluster, kind).known(CA.next_certificate());
    let flaw = find_common_mistake_in_key_text(keys);
    let keys = PrivateKeyPem::new(keys.to_owned()).split_pem_blocks();
    // The last reason, if none of them fits.
    let fits = |certificate: &str| {
        let mut why = None;
        for key in &keys {
            match Ca::from_pem(certificate, key) {
                Ok(_) => return Ok(()),
                Err(error) => why = Some(error),
            }
        }
        Err(why)
    };
    let why = match [Some(certificate), next]
        .into_iter()
        .flatten()
        .map(fits)
        .collect::<Result<Vec<()>, _>>()
    {
        Ok(_) => return None,
        Err(Some(error)) => error_as_sentence(&error),
        Err(None) => flaw.map_or_else(
            || "The key is not in PEM form.".to_owned(),
            |flaw| format!("The key can't be read: {flaw}."),
        ),
    };
    let (given, summary) = match attribute {
        Some(attribute) => (attribute.to_string(), "A CA key of the member does not match its CA"),
        None => (
            format!("The provider's certificate_authorities.{name}.{kind}_private_key"),
            "A CA key in the provider's configuration does not match its CA",
        ),
    };
    let way = match next {
        Some(_) => {
            "The CAs are being rotated, so set it to the keys of both the old and the new CA, one PEM block after the other. Then apply again."
        }
        None => "Set it to the private key of that CA, and apply again.",
    };
    let text =
        format!("{given} does not match the {kind} CA of the cluster {name}. {why} This step changed nothing. {way}");
    let diagnostic = Diagnostic::error(summary, text).with_default_code(Some(RefusalCode::CaKeyMismatch.into()));
    Some(match attribute {
        Some(attribute) => diagnostic.at(attribute),
        None => diagnostic,
    })
}

fn ca_in_state(cluster: &Value, kind: Field<CaModel>) -> &Value {
    cluster.get(CLUSTER.certificate_authorities()).get(kind)
}
