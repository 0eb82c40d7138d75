package zoocfg

import (
	"crypto/tls"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
)

// applyTLSKey applies a key of ssl.* or ssl.quorum.*, given without "ssl.". It opens no file. It refuses the value
// "true" for a check that this server does not make.
func (f *FileConfig) applyTLSKey(key, value string) error {
	key, forPeers := strings.CutPrefix(key, "quorum.")
	side := &f.tls
	if forPeers {
		side = &f.peerTLS
	}

	if *side == nil {
		*side = make(tlskeys.Keys)
	}
	(*side)[key] = value
	switch key {
	case "crl", "ocsp":
		return forbidden("true", "certificate revocation is not checked")(f, value)
	case "clientHostnameVerification":
		if !forPeers {
			return forbidden("true", "clients are known by their certificates, not by their addresses")(f, value)
		}
	case "hostnameVerification":
		if on, err := parseBool(value); err != nil || on {
			return err
		}
		f.warn("ssl.%s=false: the other servers' names are verified anyway", key)
	case "context.supplier.class":
		return errors.New("is a Java class")
	case "fips-mode":
		return checkedBool(f, value)
	}
	return tlskeys.Check(key, value)
}

// clientPortTLS returns the TLS configuration of secureClientPort from the keys ssl.*, or nil if there are none. It
// reads the stores that they name: JKS, PKCS12 or PEM, whatever the file extension.
func (f *FileConfig) clientPortTLS() (*tls.Config, error) {
	if f.tls == nil {
		return nil, nil
	}
	return f.buildTLS(f.tls, "ssl.", f.reloadClientTLS)
}

// quorumTLS returns the TLS configuration between servers from the keys ssl.quorum.*, or nil without sslQuorum=true.
// The keys ssl.* do not serve as defaults.
func (f *FileConfig) quorumTLS() (*tls.Config, error) {
	if !f.sslQuorum {
		return nil, nil
	}
	return f.buildTLS(f.peerTLS, "ssl.quorum.", f.reloadPeerTLS)
}

func (f *FileConfig) buildTLS(keys tlskeys.Keys, prefix string, reload bool) (*tls.Config, error) {
	c, err := keys.Server(reload)
	return c, f.tlsKeyError(prefix, err)
}

// tlsKeyError locates a tlskeys.Error at its key, which has the given prefix.
func (f *FileConfig) tlsKeyError(prefix string, err error) error {
	if e, ok := errors.AsType[*tlskeys.Error](err); ok {
		return f.keyError(f.keyAsWritten(prefix+e.Key), "%w", e.Err)
	}
	return err
}

// checkPlainText returns an error if a client's file leaves TLS off only because of a mistyped value.
func (f *FileConfig) checkPlainText(path string) error {
	for _, key := range []string{"zookeeper.ssl.client.enable", "zookeeper.client.secure"} {
		if value := f.Properties[key]; !meansOff(value) {
			return fmt.Errorf("%s: %s: %.60q is neither true nor false", path, key, value)
		}
	}
	return nil
}

// ClientTLS reads a client's TLS settings from a properties file of zkCli or of Kafka's scripts. It returns nil if the
// file does not enable TLS. It implements zk.ClientTLSFromProperties.
func ClientTLS(path string) (*tls.Config, error) {
	f, err := readFile(path)
	if err != nil {
		return nil, err
	}
	kafka := strings.EqualFold(f.Properties["zookeeper.ssl.client.enable"], "true")
	if kafka {
		f.applyKafkaTLS(path)
	}

	if len(f.errs) > 0 {
		return nil, errors.Join(f.errs...)
	}
	if !kafka && !strings.EqualFold(f.Properties["zookeeper.client.secure"], "true") {
		return nil, f.checkPlainText(path)
	}

	c, err := f.tls.Client()
	if err != nil {
		return nil, f.tlsKeyError("ssl.", err)
	}
	return c, nil
}

// kafkaTLSNames maps the keys below zookeeper.ssl. that Kafka's scripts use to ZooKeeper's own.
var kafkaTLSNames = []struct{ kafka, zookeeper string }{
	{"keystore.location", "keyStore.location"},
	{"keystore.password", "keyStore.password"},
	{"keystore.type", "keyStore.type"},
	{"truststore.location", "trustStore.location"},
	{"truststore.password", "trustStore.password"},
	{"truststore.type", "trustStore.type"},
	{"enabled.protocols", "enabledProtocols"},
	{"cipher.suites", "ciphersuites"},
	{"crl.enable", "crl"},
	{"ocsp.enable", "ocsp"},
	{"endpoint.identification.algorithm", "hostnameVerification"},
}

// applyKafkaTLS takes the settings of a file that was written for --zk-tls-config-file of Kafka's scripts.
func (f *FileConfig) applyKafkaTLS(path string) {
	for _, names := range kafkaTLSNames {
		key := "zookeeper.ssl." + names.kafka
		value, given := f.Properties[key]
		if !given {
			continue
		}
		if names.zookeeper == "hostnameVerification" {
			value = strconv.FormatBool(value != "") // Kafka names an algorithm, or none to turn the check off
		}
		if err := f.applyTLSKey(names.zookeeper, value); err != nil {
			f.errs = append(f.errs, &Error{File: path, Line: f.lines[key], Key: key, Err: err})
		}
	}
}
