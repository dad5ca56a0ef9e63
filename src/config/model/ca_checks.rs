//! The plan's checks of configured and existing CAs: validity, trust in each other's certificates, and expiry.

use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use crate::config::field::Field;
use crate::config::refusals::{self};
use crate::config::schema::cluster::{CA, CLUSTER, CLUSTER_CAS, CaModel, TLS};
use crate::config::warnings;
use crate::etcd::certificates::{
    Ca, CertificateError, CertificateInfo, LeafRequest, PrivateKeyPem, ca_suitability, parse, parse_all,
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
pub(crate) const CA_STATE_AND_CONFIG_FIELDS: [(Field<CaModel>, Field<String>); 2] =
    [(CLUSTER_CAS.peer(), TLS.peer_ca_certificate()), (CLUSTER_CAS.client(), TLS.client_ca_certificate())];

/// Checks the peer CA and the client CA: the certificates in `tls`, or else those in the cluster's state.
pub(crate) fn check_cas(prior: &Value, planned: &Value, now: OffsetDateTime) -> Diagnostics {
    let mut diagnostics = Diagnostics::new();
    let bundles = CA_STATE_AND_CONFIG_FIELDS
        .map(|(kind, attribute)| check_ca(prior, planned, kind, attribute, now, &mut diagnostics));
    let [Some(peer_cas), Some(client_cas)] = &bundles else {
        return diagnostics;
    };

    let has_new_ca = prior.is_null()
        || CA_STATE_AND_CONFIG_FIELDS.iter().any(|(_, attribute)| tls_attribute_changes(prior, planned, *attribute));
    // A cluster that already has these CAs must stay manageable.
    let severity = if has_new_ca { Severity::Error } else { Severity::Warning };
    diagnostics.append(check_cas_are_separate(peer_cas, client_cas, severity));
    if has_new_ca && !diagnostics.has_errors() {
        diagnostics.extend(refuse_swapped_cas(prior, peer_cas, client_cas));
    }
    diagnostics
}

fn tls_attribute_changes(prior: &Value, planned: &Value, attribute: Field<String>) -> bool {
    prior.get(CLUSTER.tls()).get(attribute) != planned.get(CLUSTER.tls()).get(attribute)
}

/// Where the certificate of a CA comes from, and whether it is being replaced.
#[derive(Clone, Copy)]
pub(crate) struct CaOrigin {
    pub is_user_supplied: bool,
    pub is_used_by_cluster: bool,
    /// The step that a rotation of this CA has yet to finish.
    pub missing_step: Option<u8>,
}

/// Checks one of the two CAs if it is new to the cluster, and returns its certificates if they are known and readable.
fn check_ca(
    prior: &Value,
    planned: &Value,
    kind: Field<CaModel>,
    attribute: Field<String>,
    now: OffsetDateTime,
    diagnostics: &mut Diagnostics,
) -> Option<Vec<CertificateInfo>> {
    let configured_pem = planned.get(CLUSTER.tls()).get(attribute);
    if configured_pem.is_unknown() {
        return None;
    }
    let pem_in_state = ca_in_state(prior, kind).known(CA.certificate());
    let pem = configured_pem.as_str().or(pem_in_state)?;
    let path = CLUSTER.tls().to_path().join(attribute);
    let bundle = match parse_all(pem) {
        Ok(bundle) => bundle,
        Err(error) => {
            let summary = format!("{attribute} can't be used");
            diagnostics.push(Diagnostic::error(summary, error_as_sentence(&error)).at(path));
            return None;
        }
    };

    let signer = &bundle[0];
    let origin = CaOrigin {
        is_user_supplied: configured_pem.as_str().is_some(),
        is_used_by_cluster: pem_in_state.map(normalize_whitespace) == Some(normalize_whitespace(pem)),
        missing_step: None,
    };
    if !origin.is_used_by_cluster {
        diagnostics.append(check_ca_validity(kind, signer, origin, now, &path));
    }
    if origin.is_user_supplied && !origin.is_used_by_cluster && signer.is_ca && signer.not_after > now {
        let refusal = check_ca_by_issuing_test_certificate(kind, pem, planned, now);
        diagnostics.extend(refusal.map(|refusal| refusal.at(path)));
    }
    diagnostics.extend(
        check_issuer(prior, planned, kind, &bundle).map(|finding| finding.at(CLUSTER.tls().to_path().join(attribute))),
    );
    Some(bundle)
}

/// Reports an intermediate CA that comes with its issuer, or a new one whose issuer the clients need.
fn check_issuer(
    prior: &Value,
    planned: &Value,
    kind: Field<CaModel>,
    bundle: &[CertificateInfo],
) -> Option<Diagnostic> {
    let (signer, others) =
        bundle.split_first().filter(|(signer, _)| signer.is_ca && !signer.names_as_issuer(signer))?;
    let in_state = [CA.certificate(), CA.next_certificate()].map(|field| ca_in_state(prior, kind).known(field));
    let is_in_state = |ca: &CertificateInfo| {
        in_state
            .iter()
            .flatten()
            .flat_map(|pem| parse_all(pem).unwrap_or_default())
            .any(|known| known.fingerprint == ca.fingerprint)
    };
    let Some(issuer) = others.iter().find(|other| signer.names_as_issuer(other)) else {
        let is_new_to_clients = kind == CLUSTER_CAS.client() && !bundle.iter().all(is_in_state);
        return is_new_to_clients.then(|| warnings::authority_is_intermediate(signer));
    };
    // A cluster that has this chain has to stay manageable, and to come back from its snapshot.
    let is_restore = prior.is_null() && !planned.get(CLUSTER.restore()).is_null();
    let runs_on = is_restore || (is_in_state(signer) && is_in_state(issuer));
    Some(warnings::authority_with_issuer(signer, issuer, if runs_on { Severity::Warning } else { Severity::Error }))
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
    let extra_names = planned.known(CLUSTER.tls().extra_names()).unwrap_or_default();
    let extra_names: Vec<String> = extra_names.iter().filter_map(Value::as_str).map(str::to_owned).collect();
    let requests = topology.iter().flat_map(|topology| {
        topology.servers().values().map(|server| match kind == CLUSTER_CAS.peer() {
            true => LeafRequest::for_incoming_peers(server, topology.domain(), MinorVersion::NEWEST),
            false => {
                LeafRequest::for_serving_clients(server, topology.domain()).with_extra_names_and_addresses(&extra_names)
            }
        })
    });
    let problem = ca_suitability::find_ca_problem(certificate, &requests.collect::<Vec<_>>(), now)?;
    let detail = format!(
        "etcd would reject the certificates that this CA signs: {problem}. This step changed nothing on any server. Use a different CA certificate, or leave \
         the attribute out to have the provider create a CA."
    );
    Some(Diagnostic::refusal("authority-unfit", format!("The {kind} CA can't be used"), detail))
}

/// Refuses to make the present peer CA the client CA, or the reverse: certificates that it signed are still in use.
fn refuse_swapped_cas(
    prior: &Value,
    peer_cas: &[CertificateInfo],
    client_cas: &[CertificateInfo],
) -> Option<Diagnostic> {
    let was_used_as = |kind: Field<CaModel>, ca: &CertificateInfo| {
        let prior_pem = ca_in_state(prior, kind).known(CA.certificate());
        let prior_cas = prior_pem.and_then(|pem| parse_all(pem).ok()).unwrap_or_default();
        prior_cas.iter().any(|prior_ca| prior_ca.public_key == ca.public_key)
    };
    let was_peer_ca = |ca: &CertificateInfo| was_used_as(CLUSTER_CAS.peer(), ca);
    let was_client_ca = |ca: &CertificateInfo| was_used_as(CLUSTER_CAS.client(), ca);

    let swapped_ca = peer_cas
        .iter()
        .find(|ca| was_client_ca(ca) && !was_peer_ca(ca))
        .or_else(|| client_cas.iter().find(|ca| was_peer_ca(ca) && !was_client_ca(ca)))?;
    let ca_subject = &swapped_ca.subject;
    Some(refusals::authority_swapped(ca_subject))
}

fn error_as_sentence(error: &CertificateError) -> String {
    let text = error.to_string();
    let mut letters = text.chars();
    let first = letters.next().map(|letter| letter.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}.", letters.as_str())
}

/// Checks that the certificate `ca` is a CA, has not expired and does not expire soon.
pub(crate) fn check_ca_validity(
    kind: Field<CaModel>,
    ca: &CertificateInfo,
    origin: CaOrigin,
    now: OffsetDateTime,
    attribute_path: &Path,
) -> Diagnostics {
    let subject = &ca.subject;
    let expiry = ca.not_after.format(&Rfc3339).unwrap_or_default();
    if !ca.is_ca {
        let error = CertificateError::NotACa { subject: subject.clone() };
        return Diagnostic::error(format!("{attribute_path} can't be used"), error_as_sentence(&error))
            .at(attribute_path.clone())
            .into();
    }
    let kind = kind.to_string();
    if ca.not_after <= now {
        return warnings::authority_expired(
            subject,
            kind,
            expiry,
            attribute_path,
            origin.is_user_supplied,
            origin.is_used_by_cluster,
        )
        .into();
    }
    if ca.not_after - now < EXPIRY_WARNING_PERIOD {
        let days_left = (ca.not_after - now).whole_days();
        return warnings::authority_expires_soon(
            subject,
            kind,
            expiry,
            attribute_path,
            origin.is_user_supplied,
            days_left,
            origin.missing_step,
        )
        .into();
    }
    Diagnostics::new()
}

/// Warns of a CA in `tls.extra_client_cas` that expires soon, or has expired.
pub(crate) fn check_extra_ca_expiry(ca: &CertificateInfo, now: OffsetDateTime) -> Option<Diagnostic> {
    let left = Some(ca.not_after - now).filter(|left| *left < EXPIRY_WARNING_PERIOD)?;
    let expiry = ca.not_after.format(&Rfc3339).unwrap_or_default();
    Some(warnings::extra_client_ca_expires(&ca.subject, &expiry, left.is_positive().then(|| left.whole_days())))
}

/// Reports a peer CA and a client CA that are the same, or of which one signed the other. Members trust every
/// certificate of a bundle, and what those signed: Go treats an intermediate one as a root.
pub(crate) fn check_cas_are_separate(
    peer_cas: &[CertificateInfo],
    client_cas: &[CertificateInfo],
    severity: Severity,
) -> Diagnostics {
    let pairs = peer_cas.iter().flat_map(|peer| client_cas.iter().map(move |client| (peer, client)));
    let mut reasons = pairs.filter_map(|(peer, client)| {
        if peer.public_key == client.public_key {
            Some(format!("{} is in both", peer.subject))
        } else if client.names_as_issuer(peer) {
            Some(format!("the peer CA {} signed the client CA {}", peer.subject, client.subject))
        } else if peer.names_as_issuer(client) {
            Some(format!("the client CA {} signed the peer CA {}", client.subject, peer.subject))
        } else {
            None
        }
    });
    let Some(reason) = reasons.next() else {
        return warn_if_client_ca_may_chain_to_peer_ca(peer_cas, client_cas);
    };
    warnings::authority_shared(reason, severity).into()
}

/// Warns if the client CA may chain to the peer CA through an intermediate CA that is in neither bundle. A client can
/// send that one along.
fn warn_if_client_ca_may_chain_to_peer_ca(peer_cas: &[CertificateInfo], client_cas: &[CertificateInfo]) -> Diagnostics {
    // The chain would have two intermediates: the unknown CA and the client CA.
    let allows_two_intermediates = |peer: &&CertificateInfo| peer.max_intermediate_cas.is_none_or(|limit| limit >= 2);
    let possible_chain = client_cas.iter().find_map(|client| {
        if client.names_as_issuer(client) || client_cas.iter().any(|other| client.names_as_issuer(other)) {
            return None;
        }
        // If both have the same issuer, that issuer is above the peer CA, not below it.
        let peer = peer_cas.iter().filter(allows_two_intermediates).find(|peer| peer.issuer != client.issuer)?;
        Some((client, peer))
    });
    let Some((client_ca, peer_ca)) = possible_chain else {
        return Diagnostics::new();
    };
    warnings::authority_of_unknown_issuer(client_ca, peer_ca).into()
}

/// Whether two PEM texts hold the same certificates, even if the texts differ: a file may have comments or a different
/// ending.
pub(crate) fn is_same_certificate(prior_pem: Option<&str>, configured_pem: &str) -> bool {
    let fingerprints =
        |text: &str| Some(Vec::from_iter(parse_all(text).ok()?.into_iter().map(|info| info.fingerprint)));
    prior_pem.is_some_and(|prior_pem| {
        normalize_whitespace(prior_pem) == normalize_whitespace(configured_pem)
            || fingerprints(prior_pem).is_some_and(|prior| Some(prior) == fingerprints(configured_pem))
    })
}

/// Whether `ca` is rotating to a CA of the user's, which `configured`, its attribute in `tls`, no longer has.
pub(crate) fn is_next_ca_dropped(ca: &Value, configured: &Value) -> bool {
    let next_certificate = ca.known(CA.next_certificate());
    next_certificate.is_some()
        && ca.get(CA.next_private_key()).is_null()
        && !configured.is_unknown()
        && !configured.as_str().is_some_and(|configured| is_same_certificate(next_certificate, configured))
}

/// Returns an error if a key is missing that the CA needs: neither `keys`, one or more PEM blocks, nor `other_keys` have
/// it. `attribute` is the member's attribute that has `keys`, or `None` if they are in the provider's
/// `certificate_authorities`.
pub fn check_ca_private_key(
    cluster: &Value,
    kind: Field<CaModel>,
    keys: Option<&str>,
    other_keys: &[Value],
    attribute: Option<Field<String>>,
) -> Option<Diagnostic> {
    let keys = keys.filter(|_| !other_keys.iter().any(Value::is_unknown))?;
    let name = cluster.known(CLUSTER.name())?;
    let ca = ca_in_state(cluster, kind);
    let (_, in_tls) = CA_STATE_AND_CONFIG_FIELDS.into_iter().find(|(each_kind, _)| *each_kind == kind)?;
    let configured = cluster.get(CLUSTER.tls()).get(in_tls);
    let explain_missing_key = |certificate: &str| {
        // The cluster's plan has its own error for an unreadable certificate.
        if attribute.is_none() {
            parse(certificate).ok()?;
        }
        let mut others = other_keys.iter().filter_map(Value::as_str);
        explain_key_mismatch(certificate, keys)
            .filter(|_| others.all(|other| explain_key_mismatch(certificate, other).is_some()))
    };
    // The rotation to a dropped CA stays at step 1, where that CA signs nothing.
    let next_certificate = ca.known(CA.next_certificate()).filter(|_| !is_next_ca_dropped(ca, configured));
    // With the key of the next CA, a rotation can do without the old one. A member knows that CA only from `tls`.
    let reason = explain_missing_key(next_certificate.or(ca.known(CA.certificate()))?)?;
    if attribute.is_some() && configured.as_str().is_some_and(|pem| explain_missing_key(pem).is_none()) {
        return None;
    }

    let (key_source, summary) = match attribute {
        Some(attribute) => (attribute.to_string(), "A CA key of the member does not match its CA"),
        None => (
            format!("The provider's certificate_authorities.{name}.{kind}_private_key"),
            "A CA key in the provider's configuration does not match its CA",
        ),
    };
    let advice = match next_certificate {
        Some(_) => {
            "The CAs are being rotated, so add the key of the new CA, one PEM block after the other. Then apply again."
        }
        None => "Set it to the private key of that CA, and apply again.",
    };
    let detail = format!(
        "{key_source} does not match the {kind} CA of the cluster {name}. {reason} This step changed nothing. {advice}"
    );
    let diagnostic = Diagnostic::refusal("authority-key-mismatch", summary, detail);
    Some(match attribute {
        Some(attribute) => diagnostic.at(attribute),
        None => diagnostic,
    })
}

/// A sentence that says why the last of `keys` does not match the certificate. `None` if any of them matches.
fn explain_key_mismatch(certificate: &str, keys: &str) -> Option<String> {
    let mut last_error = None;
    for key in PrivateKeyPem::new(keys.to_owned()).split_pem_blocks() {
        match Ca::from_pem(certificate, &key) {
            Ok(_) => return None,
            Err(error) => last_error = Some(error),
        }
    }
    Some(match (last_error, find_common_mistake_in_key_text(keys)) {
        (Some(error), _) => error_as_sentence(&error),
        (None, Some(flaw)) => format!("The key can't be read: {flaw}."),
        (None, None) => "The key is not in PEM form.".to_owned(),
    })
}

fn ca_in_state(cluster: &Value, kind: Field<CaModel>) -> &Value {
    cluster.get(CLUSTER.certificate_authorities()).get(kind)
}
