package configkeys

import (
	"cmp"
	"crypto/tls"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
)

// OfClient returns a File for a client's properties. It validates the TLS and SASL keys, which clients share with
// brokers, and rejects the keys that a broker would refuse. Neither it nor the methods below return errors: File.Fail
// collects them in the File.
func OfClient(all map[string]string) *File {
	f := &File{values: map[string]string{}}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		f.values[name] = strings.TrimSpace(all[name])
		isSecurityKey := strings.HasPrefix(name, "ssl.") || strings.HasPrefix(name, "sasl.")
		if k := Find(name); k != nil && (isSecurityKey || k.Use == refused) {
			if _, err := k.Parse(all[name]); err != nil {
				f.Fail(name, "%w", err)
			}
		}
	}
	return f
}

// Seeds returns the addresses in bootstrap.servers, without any protocol prefix.
func (f *File) Seeds() []string {
	all := split(f.Value("bootstrap.servers"), ",")
	for i, seed := range all {
		all[i] = seed[strings.LastIndexByte(seed, '/')+1:]
	}
	return all
}

// clientTimeMax is the longest timeout that fits the int32 milliseconds of a request.
const clientTimeMax = (1<<31 - 1) * time.Millisecond

// Millis returns the value of a client key that is given in milliseconds, or 0 if the key is not set.
func (f *File) Millis(name string) time.Duration {
	k := Key{Name: name, Type: int64s, min: "0"}
	value, err := k.Parse(cmp.Or(f.values[name], "0"))
	if err != nil {
		f.Fail(name, "%w", err)
	}
	return min(k.Duration(number(value)), clientTimeMax)
}

// ClientSecurity returns the client's TLS configuration and SASL login. Each is nil if security.protocol does not use
// it.
func (f *File) ClientSecurity() (c *tls.Config, l *sasl.Login) {
	s := scope{f, []string{""}} // a client's keys have no prefix, unlike those of a broker's listener
	protocol := strings.ToUpper(cmp.Or(f.Value("security.protocol"), "PLAINTEXT"))
	if !slices.Contains(protocols, protocol) {
		f.Fail("security.protocol", "%.60q is none of %s", f.Value("security.protocol"), strings.Join(protocols, ", "))
		return nil, nil
	}
	if strings.HasSuffix(protocol, "SSL") {
		c = s.tls(tls.NoClientCert)
	}
	// GSSAPI is Kafka's default mechanism.
	if mechanism := cmp.Or(f.Value("sasl.mechanism"), "GSSAPI"); strings.HasPrefix(protocol, "SASL") && f.checkMechanism("sasl.mechanism", mechanism) {
		if l = s.credentials(mechanism, f.findJAAS("sasl.jaas.config", "KafkaClient")); l == nil {
			f.Fail("sasl.jaas.config", "is missing, and so is a JAAS file with the section KafkaClient")
		}
	}
	return c, l
}
