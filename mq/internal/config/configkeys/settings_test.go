package configkeys

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func parseWith(text string, settings ...Setting) *File {
	return Parse("f", strings.NewReader(text), func(string, string) error { return nil }, settings...)
}

func TestVariableNames(t *testing.T) {
	f := parseWith("", FromEnvironment([]string{
		"KAFKA_NUM_PARTITIONS= 3\r", "KAFKA_LISTENER_NAME_IN__SIDE_SCRAM___SHA___256_SASL_JAAS_CONFIG=a \\\n  b=\"c\";\n", "KAFKA_KAFKA_METRICS_REPORTERS=",
		"KAFKA_ADVERTISED_LISTENERS=A://a:1,B://[::1]:2", "KAFKA_BROKER_RACK=a\\tb",
		"KAFKA_OPTS=-Da=b", "KAFKA_HEAP_OPTS=-Xmx1G", "KAFKA_PORT=tcp://10.0.0.1:9092", "NUM_IO_THREADS=1", "kafka_num_io_threads=1",
	}, "")...)
	require.Empty(t, f.Errors)
	require.Empty(t, f.Warnings)
	require.Equal(t, map[string]string{
		"num.partitions": "3", "listener.name.in_side.scram-sha-256.sasl.jaas.config": `a b="c";`, "kafka.metrics.reporters": "",
		"advertised.listeners": "A://a:1,B://[::1]:2", "listeners": "A://:1,B://:2", "broker.rack": "a\tb",
	}, f.values)
}

func TestSecretVariables(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "creds"), []byte("s3cret\r\n"), 0o600))
	environ := []string{"KAFKA_ADVERTISED_LISTENERS=SSL://a:1", "KAFKA_SSL_KEYSTORE_FILENAME=a.jks", "KAFKA_SSL_KEY_CREDENTIALS=creds", "KAFKA_SSL_TRUSTSTORE_CREDENTIALS=gone"}
	f := parseWith("ssl.key.password=old", FromEnvironment(environ, dir)...)
	require.Empty(t, f.Warnings)
	require.Equal(t, []string{filepath.Join(dir, "a.jks"), "s3cret"}, []string{f.Value("ssl.keystore.location"), f.Value("ssl.key.password")})
	require.Len(t, f.Errors, 1)
	require.ErrorContains(t, f.Errors[0], "mq: KAFKA_SSL_TRUSTSTORE_CREDENTIALS: ssl.truststore.password: ")
	require.ErrorIs(t, f.Errors[0].Err, os.ErrNotExist)
}

// A value that a later source replaces is not even validated, and a message names the source that counts.
func TestSettingsReplaceLines(t *testing.T) {
	settings := append(
		FromEnvironment([]string{"KAFKA_NUM_PARTITIONS=bad", "KAFKA_BROKER_RACK=b", "KAFKA_NUM_PARTITION=1"}, ""),
		FromOverrides([]string{"num.partitions=2", " num.partitions = 4", `log.dirs=C:\new=1`})...)
	f := parseWith("num.partitions=bad\nbroker.rack=a\nnum.io.threads=2", settings...)
	require.Empty(t, f.Errors)
	require.Equal(t, map[string]string{"num.partitions": "4", "broker.rack": "b", "num.io.threads": "2", "log.dirs": `C:\new=1`}, f.values)
	require.Equal(t, []string{"KAFKA_NUM_PARTITION: num.partition: is not known and has no effect: the key is num.partitions"}, f.Warnings)
}

func TestWrongSettings(t *testing.T) {
	for want, settings := range map[string][]Setting{
		`KAFKA_NUM_PARTITIONS: num.partitions: "many" is not a whole number`: FromEnvironment([]string{"KAFKA_NUM_PARTITIONS=many"}, ""),
		"KAFKA_LOG_DIRS: log.dirs: the quotes are a part":                    FromEnvironment([]string{"KAFKA_LOG_DIRS='/data'"}, ""),
		"KAFKA_SSL_KEY_PASSWORD: ssl.key.password: has a line break":         FromEnvironment([]string{"KAFKA_SSL_KEY_PASSWORD=a\ns3cret"}, ""),
		`KAFKA_LOG_DIRS: log.dirs: escape \u`:                                FromEnvironment([]string{`KAFKA_LOG_DIRS=C:\users`}, ""),
		"--override: number 2 is not KEY=VALUE":                              FromOverrides([]string{"num.partitions=1", "s3cret"}),
		"--override: number 1 is not KEY=VALUE":                              FromOverrides([]string{"ssl.key.password s3cret=="}),
		"--override: config.providers: variables such as":                    FromOverrides([]string{"config.providers=file"}),
	} {
		f := parseWith("log.dirs=/a", settings...)
		require.Len(t, f.Errors, 1, want)
		require.ErrorContains(t, f.Errors[0], "mq: "+want)
		require.NotContains(t, f.Errors[0].Error(), "s3cret")
	}
}

// checkSetting: any text sets no key but its own, and an override that is accepted arrives unchanged.
func checkSetting(t *testing.T, text string) {
	const key = "ssl.key.password"
	f := parseWith("", FromEnvironment([]string{"KAFKA_SSL_KEY_PASSWORD=" + text}, "")...)
	require.Equal(t, 1, len(f.values)+len(f.Errors))
	require.True(t, f.has(key) || len(f.Errors) == 1)
	if f = parseWith("", FromOverrides([]string{key + "=" + text})...); len(f.Errors) == 0 && !strings.Contains(text, "\ufeff") {
		require.Equal(t, map[string]string{key: strings.TrimSpace(text)}, f.values)
	}
}

// checkVoter: an entry that is accepted means the same when it is written out again.
func checkVoter(t *testing.T, text string) {
	v, err := parseVoter(text)
	if err != nil {
		return
	}
	again, err := parseVoter(fmt.Sprint(v.ID, "@", net.JoinHostPort(v.Host, fmt.Sprint(v.Port))))
	require.NoError(t, err, text)
	require.Equal(t, v, again)
	require.True(t, ServerID(v.ID) >= 1 && ServerID(v.ID) <= serverIDMax, text)
}

func TestRandomSettingsAndVoters(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	parts := []string{"0@", "254@", "2147483647@", "a", "[::1]", "[", ":1", ":9093", ":70000", "=", `\`, `\u`, "\n", "\r", " ", "#", "_", `"`, "\xff"}
	for range 3000 {
		var text strings.Builder
		for range rng.IntN(5) {
			text.WriteString(parts[rng.IntN(len(parts))])
		}
		checkSetting(t, text.String())
		checkVoter(t, text.String())
	}
}

func FuzzSetting(f *testing.F) {
	f.Add("a \\\n b=c")
	f.Fuzz(checkSetting)
}

func FuzzVoter(f *testing.F) {
	f.Add("1@[::1]:9093")
	f.Fuzz(checkVoter)
}

// Ensembles store these ids.
func TestServerID(t *testing.T) {
	for node, want := range map[int32]int64{0: 254, 1: 1, 254: 254, 255: 1, 1001: 239} {
		require.Equal(t, want, ServerID(node), node)
	}
}

func TestZookeeperUsersOfEitherModule(t *testing.T) {
	f := parseWith("")
	f.JAASFile = filepath.Join(t.TempDir(), "jaas.conf")
	require.NoError(t, os.WriteFile(f.JAASFile, []byte(`Server {
		org.apache.zookeeper.server.auth.DigestLoginModule required user_ann="a";
		org.apache.kafka.common.security.plain.PlainLoginModule required user_bob="b";
	};`), 0o600))
	users, _ := f.ZookeeperUsers()
	require.Equal(t, map[string]string{"ann": "a", "bob": "b"}, users)
}
