package zoocfg

import (
	"crypto/tls"
	"errors"
	"strconv"
	"strings"
)

// ClientTLS is zk.ClientTLSFromProperties.
func ClientTLS(path string) (*tls.Config, error) {
	f, err := readFile(path)
	if err != nil {
		return nil, err
	}
	kafka := strings.EqualFold(f.Properties["zookeeper.ssl.client.enable"], "true")
	if kafka {
		f.takeKafkaTLS(path)
	}
	if len(f.errs) > 0 {
		return nil, errors.Join(f.errs...)
	}
	if !kafka && !strings.EqualFold(f.Properties["zookeeper.client.secure"], "true") {
		return nil, nil
	}
	c, err := f.tls.Client()
	if err != nil {
		return nil, f.wrongTLS("ssl.", err)
	}
	return c, nil
}

// kafkaTLSNames maps the keys below zookeeper.ssl. that Kafka's scripts use to ZooKeeper's own.
var kafkaTLSNames = [][2]string{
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

// takeKafkaTLS takes the settings of a file that was written for --zk-tls-config-file of Kafka's scripts.
func (f *FileConfig) takeKafkaTLS(path string) {
	for _, names := range kafkaTLSNames {
		key := "zookeeper.ssl." + names[0]
		value, given := f.Properties[key]
		if !given {
			continue
		}
		if names[1] == "hostnameVerification" {
			value = strconv.FormatBool(value != "")
		}
		if err := f.takeTLS(names[1], value); err != nil {
			f.errs = append(f.errs, &Error{File: path, Line: f.lines[key], Key: key, Err: err})
		}
	}
}
