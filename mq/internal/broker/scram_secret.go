package broker

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/zk"
)

// shareSaltSecret gives the listeners with SCRAM the cluster's secret for salts, before they serve.
func (b *Broker) shareSaltSecret(ctx context.Context, c *zk.Client) error {
	listeners := slices.DeleteFunc(slices.Clone(b.bound), func(l boundListener) bool { return l.how.SASL == nil || !l.how.SASL.HasSCRAM() })
	if len(listeners) == 0 {
		return nil
	}
	secret, err := saltSecret(ctx, c)
	if errors.Is(err, zk.ErrNoAuth) || errors.Is(err, zk.ErrQuotaExceeded) {
		b.cfg.Logger.Warn("the secret for SCRAM salts is out of reach: a client that knows the cluster's id can tell which users exist", "err", err)
		secret, err = []byte(*b.clusterID.Load()), nil
	}
	if err != nil {
		return fmt.Errorf("the secret for SCRAM salts: %w", err)
	}
	for _, l := range listeners {
		if err := l.how.SASL.SetSaltSecret(secret); err != nil {
			return fmt.Errorf("listener %s: %w", l.cfg.Name, err)
		}
	}
	return nil
}

// saltSecret returns the data of /config/users, which the first broker fills with random text. That znode is as closed
// as the hashed passwords below it, and neither Kafka nor earlier releases read its data.
func saltSecret(ctx context.Context, c *zk.Client) ([]byte, error) {
	for {
		data, stat, err := c.Get(ctx, layout.UserConfigsPath)
		if err != nil || len(data) > 0 {
			return data, err
		}
		data = fmt.Appendf(nil, `{"version":1,"salt_secret":%q}`, rand.Text())
		if _, err = c.Set(ctx, layout.UserConfigsPath, data, stat.Version); !errors.Is(err, zk.ErrBadVersion) {
			return data, err
		}
	}
}
