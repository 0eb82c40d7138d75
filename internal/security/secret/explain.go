package secret

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
)

// Processes that share a secret-file use mutual TLS. Each secret in the file yields a certificate authority: the first
// one signs the process's certificate, and all are trusted. So a wrong secret shows only as an obscure TLS error, which
// this file explains.

// ErrDiffer marks a connection that has failed because its two ends share no secret.
var ErrDiffer = errors.New("the secrets differ")

// The alerts of RFC 8446 with which crypto/tls refuses a certificate of an unknown authority.
const (
	alertBadCertificate tls.AlertError = 42 // from a client, which sends it for a wrong host name too
	alertUnknownCA      tls.AlertError = 48 // from a server
)

// Explain wraps the error of a connection's handshake or first read in ErrDiffer, if a secret is its cause. It returns
// any other error as it is. cfg is this end's configuration, and may be nil. Explain only improves messages: no access
// decision depends on it.
func Explain(cfg *tls.Config, err error) error {
	if cfg == nil || err == nil || errors.Is(err, ErrDiffer) {
		return err
	}
	if detail := difference(cfg, err); detail != "" {
		return fmt.Errorf("%w%s: %w", ErrDiffer, detail, err)
	}
	return err
}

// difference returns the words that follow ErrDiffer, or "" if err has another cause.
func difference(cfg *tls.Config, err error) string {
	unknown, isUntrusted := errors.AsType[x509.UnknownAuthorityError](err)
	if isUntrusted && isFromSecret(unknown.Cert) {
		return " (this side's secret-file lacks the other side's first secret)"
	}
	if !IsUsedBy(cfg) {
		return ""
	}

	_, isPlainText := errors.AsType[tls.RecordHeaderError](err)
	lacksCertificate := strings.Contains(err.Error(), "didn't provide a certificate") // this error has no type
	switch {
	case isUntrusted, isPlainText, lacksCertificate:
		return " (the other side has no secret-file)"
	case isAlert(err, alertUnknownCA):
		return " (the other side's secret-file lacks this side's first secret)"
	case isAlert(err, alertBadCertificate):
		return ", or the other side has dialed a name that is not this node's among the hosts"
	}
	return ""
}

// IsUsedBy reports whether cfg presents a certificate that [TLS] has derived from a secret. It goes by the issuer's
// name alone, so use it only for messages.
func IsUsedBy(cfg *tls.Config) bool {
	return cfg != nil && len(cfg.Certificates) > 0 && isFromSecret(cfg.Certificates[0].Leaf)
}

func isFromSecret(cert *x509.Certificate) bool {
	return cert != nil && cert.Issuer.CommonName == authorityName
}

// isAlert reports whether the other end has sent the alert. crypto/tls does not export the type of received alerts.
func isAlert(err error, alert tls.AlertError) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error" && op.Err.Error() == alert.Error()
}
