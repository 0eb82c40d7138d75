package mq

import "github.com/vivarium-go/vivarium/mq/internal/kafkacfg"

// ClientConfigFromProperties returns what the properties of a Java client say about reaching a cluster: bootstrap.servers, client.id,
// socket.connection.setup.timeout.ms, request.timeout.ms, retry.backoff.ms, retry.backoff.max.ms, metadata.max.age.ms, security.protocol,
// ssl.* and sasl.*. Other keys are passed over, and fields whose keys are missing stay zero. Without sasl.jaas.config the login is the
// section KafkaClient of the file that the key java.security.auth.login.config names.
//
// It reads the files that keys name. The error joins a *ConfigError for each wrong key, and repeats no password.
func ClientConfigFromProperties(properties map[string]string) (ClientConfig, error) {
	f := kafkacfg.OfClient(properties)
	secure, login := f.ClientSecurity()
	c := ClientConfig{
		Seeds: f.Seeds(), ClientID: f.Value("client.id"), TLS: secure, SASL: (*SASLLogin)(login),
		DialTimeout: f.Millis("socket.connection.setup.timeout.ms"), RequestTimeout: f.Millis("request.timeout.ms"),
		RetryBackoff: f.Millis("retry.backoff.ms"), RetryBackoffMax: max(f.Millis("retry.backoff.max.ms"), f.Millis("retry.backoff.ms")),
		MetadataMaxAge: f.Millis("metadata.max.age.ms"),
	}
	if err := configErrors(f); err != nil {
		return ClientConfig{}, err
	}
	return c, nil
}
