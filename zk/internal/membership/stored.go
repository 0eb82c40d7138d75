package membership

import (
	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// FromEntry returns the ensemble's new configuration if data, the entry of the transaction log at the zxid z, is a
// reconfiguration. It returns nil for any other entry, and for a malformed one.
//
// A reconfiguration is marked by its first byte, and its transaction holds the new content of /zookeeper/config. As in
// ZooKeeper, the version in that content must be the zxid of the entry itself.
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
