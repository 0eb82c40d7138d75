package cmdline

import (
	"fmt"
	"os"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// The help texts of the flags -command-config and -client-configuration.
const (
	CommandConfigUsage       = "a Kafka client's properties `file`, for TLS and SASL"
	ClientConfigurationUsage = "a file of properties as zkCli takes it, for a secureClientPort: zookeeper.client.secure=true, zookeeper.ssl.keyStore.location, zookeeper.ssl.trustStore.location, with .password (JKS, PKCS12 or PEM)"
)

const commandConfigBytesMax = 16 << 20

// KafkaClient returns the configuration of a client of the comma-separated brokers. file and secretFile are the values
// of -command-config and -secret-file, and either may be "". With a secretFile, TLS is derived from the cluster's
// secret.
func KafkaClient(brokers, file, secretFile string) (cfg mq.ClientConfig, err error) {
	if file != "" {
		if cfg, err = readKafkaClient(file); err != nil {
			return cfg, fmt.Errorf("-command-config %s: %w", file, err)
		}
	}
	if brokers != "" {
		cfg.Seeds = strings.Split(brokers, ",")
	}
	cfg.TLS, err = SecretTLS(secretFile, cfg.TLS)
	return cfg, err
}

func readKafkaClient(name string) (none mq.ClientConfig, err error) {
	file, err := os.Open(name)
	if err != nil {
		return none, err
	}
	defer file.Close()
	text, err := properties.ReadText(file, commandConfigBytesMax)
	if err != nil {
		return none, err
	}
	all, err := properties.Parse(text)
	if err != nil {
		return none, err
	}
	values := map[string]string{}
	for _, p := range all {
		values[p.Key] = p.Value
	}
	return mq.ClientConfigFromProperties(values)
}

// ZookeeperClient returns a client's TLS settings and SASL login, from the files of -client-configuration, -jaas and
// -secret-file. Any name may be empty.
func ZookeeperClient(propertiesFile, jaasFile, secretFile string) (cfg zk.ClientConfig, err error) {
	if jaasFile != "" {
		cfg.SASL, err = zk.SASLLoginFromJAAS(jaasFile, "Client")
		if err != nil {
			return cfg, err
		}
	}
	if propertiesFile != "" {
		cfg.TLS, err = zk.ClientTLSFromProperties(propertiesFile)
		if err != nil {
			return cfg, err
		}
	}
	cfg.TLS, err = SecretTLS(secretFile, cfg.TLS)
	return cfg, err
}

// JAASOption is the Java system property that names the JAAS file.
const JAASOption = "java.security.auth.login.config"

// JavaOption returns the value of -Dname in KAFKA_OPTS.
func JavaOption(getenv func(string) string, name string) (value string) {
	for option := range strings.FieldsSeq(getenv("KAFKA_OPTS")) {
		if v, ok := strings.CutPrefix(option, "-D"+name+"="); ok {
			value = v
		}
	}
	return value
}
