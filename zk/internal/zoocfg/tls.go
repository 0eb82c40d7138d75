package zoocfg

import (
	"crypto/tls"
	"errors"
	"strings"

	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
)

// takeTLS applies a key of ssl.* or ssl.quorum.*. It opens no file.
func (f *FileConfig) takeTLS(key, value string) error {
	side := &f.tls
	if quorum, ok := strings.CutPrefix(key, "quorum."); ok {
		side, key = &f.peerTLS, quorum
	}
	if *side == nil {
		*side = make(tlskeys.Keys)
	}
	(*side)[key] = value
	switch key {
	case "crl", "ocsp":
		return forbidden("true", "revocation of certificates is not looked up")(f, value)
	case "clientHostnameVerification":
		if side == &f.tls {
			return forbidden("true", "clients are known by their certificates, not by their addresses")(f, value)
		}
	case "hostnameVerification":
		if on, err := parseBool(value); err != nil || on {
			return err
		}
		f.warn("ssl.%s=false: the other servers' names are verified all the same", key)
	case "context.supplier.class":
		return errors.New("is a Java class")
	case "fips-mode":
		return checkedBool(f, value)
	}
	return tlskeys.Check(key, value)
}

// ClientTLS returns the TLS configuration of secureClientPort from the keys ssl.*, or nil if there are none. It reads
// the stores that they name: JKS, PKCS12 or PEM, whatever the file extension.
func (f *FileConfig) ClientTLS() (*tls.Config, error) {
	return f.buildTLS(f.tls, "ssl.", f.reloadClientTLS)
}

// PeerTLS returns the TLS configuration between servers from the keys ssl.quorum.*, or nil without sslQuorum=true.
// The keys ssl.* do not serve as defaults.
func (f *FileConfig) PeerTLS() (*tls.Config, error) {
	if !f.sslQuorum {
		return nil, nil
	}
	return f.buildTLS(f.peerTLS, "ssl.quorum.", f.reloadPeerTLS)
}

func (f *FileConfig) buildTLS(keys tlskeys.Keys, prefix string, reload bool) (*tls.Config, error) {
	if keys == nil && prefix == "ssl." {
		return nil, nil
	}
	c, err := keys.Server(reload)
	return c, f.wrongTLS(prefix, err)
}

// wrongTLS locates a tlskeys.Error at its key, which has the given prefix.
func (f *FileConfig) wrongTLS(prefix string, err error) error {
	if e, ok := errors.AsType[*tlskeys.Error](err); ok {
		return f.keyError(f.given(prefix+e.Key), "%w", e.Err)
	}
	return err
}
