package mq

import (
	"crypto/tls"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// fill sets the integer, boolean and string fields of a struct to non-zero values.
func fill(v reflect.Value) {
	for _, f := range v.Fields() {
		switch {
		case f.CanInt():
			f.SetInt(7)
		case f.CanUint():
			f.SetUint(7)
		case f.Kind() == reflect.Bool:
			f.SetBool(true)
		case f.Kind() == reflect.String:
			f.SetString("x")
		}
	}
}

// samePlaces checks that two structs have the same fields with the same non-zero values. It ignores the fields of taken
// that only the broker sets, and does not compare the values of the fields in except.
func samePlaces(t *testing.T, given, taken any, except ...string) {
	t.Helper()
	g, k := reflect.ValueOf(given), reflect.ValueOf(taken)
	internal := []string{"Znodes", "SkipsACLs", "BackUpZnodes", "Owner", "Clock", "Settings"}
	settable := slices.DeleteFunc(slices.Collect(k.Type().Fields()), func(f reflect.StructField) bool { return !f.IsExported() || slices.Contains(internal, f.Name) })
	require.Len(t, settable, g.NumField())
	for field, f := range g.Fields() {
		name := strings.ToUpper(field.Name[:1]) + field.Name[1:]
		require.False(t, k.FieldByName(name).IsZero(), name)
		if !slices.Contains(except, name) {
			require.Equal(t, f.Interface(), k.FieldByName(name).Interface(), name)
		}
	}
}

// Every field of the public configurations reaches the internal field of the same name.
func TestConfigurationsArePassedOn(t *testing.T) {
	ensemble := zk.ClientConfig{Servers: []string{"a"}}
	logins := &SASLConfig{}
	listeners := func(int32) []Listener {
		return []Listener{{Name: "a", Network: &tcpNetwork{}, Address: "b", Advertised: "c", TLS: &tls.Config{}, SASL: logins, PrincipalMappingRules: "d"}}
	}
	cfg := ClusterConfig{
		Ensemble: &zk.Ensemble{}, Zookeeper: ensemble, Network: &tcpNetwork{}, FS: vfs.OS, Listen: listeners, Backup: new(strings.Reader), Logger: slog.Default(),
		Broker: Config{Listeners: listeners(0), Network: &tcpNetwork{}, FS: vfs.OS, Zookeeper: ensemble, Logger: slog.Default()},
	}
	fill(reflect.ValueOf(&cfg).Elem())
	fill(reflect.ValueOf(&cfg.Broker).Elem())
	cfg.Broker.Properties = map[string]string{"a": "b"}
	cfg.Broker.InterBrokerTLS, cfg.Broker.InterBrokerSASL, cfg.Broker.Authorizer = &tls.Config{}, &SASLLogin{}, &AuthorizerConfig{}
	cfg.Broker.file, cfg.Broker.ExtraDataDirs = mustBrokerOf(t, "").file, []string{"b"}
	taken := cfg.internal()
	samePlaces(t, cfg, taken, "Broker", "Listen")
	samePlaces(t, cfg.Broker, taken.Broker, "File", "Listeners", "InterBrokerSASL", "Authorizer")
	samePlaces(t, cfg.Broker.Listeners[0], taken.Broker.Listeners[0], "SASL")
	samePlaces(t, listeners(0)[0], taken.Listen(0)[0], "SASL")
}
