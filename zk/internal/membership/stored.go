package membership

import (
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// FromEntry returns the configuration that an entry establishes, or nil.
func FromEntry(z zab.Zxid, data []byte) *zab.Membership {
	if len(data) == 0 || data[0] != logentry.VersionConfig {
		return nil
	}
	var txn tree.Txn
	if err := logentry.DecodeTxn(data, &txn); err != nil {
		return nil
	}
	m := FromZnode(txn.Op.Data)
	if m == nil || m.Version != z {
		return nil
	}
	return m
}

// FromZnode parses the content of /zookeeper/config. It returns nil unless that is a configuration with a version.
func FromZnode(data []byte) *zab.Membership {
	m, err := ParseMembership(string(data))
	if err != nil || m.Version == 0 {
		return nil
	}
	return m.Zab()
}
