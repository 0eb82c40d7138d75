package logentry

import (
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// AppendText appends a line that describes an entry, with strings quoted as Go does. It leaves out credentials and
// the values of the servers' own properties.
func AppendText(dst []byte, e zab.Entry) []byte {
	dst = fmt.Appendf(dst, "zxid=%#x", int64(e.Zxid))
	var txn tree.Txn
	if err := DecodeTxn(e.Data, &txn); err != nil {
		return fmt.Appendf(dst, " undecodable %q\n", e.Data)
	}
	dst = fmt.Appendf(dst, " time=%s session=%#x", time.UnixMilli(txn.Time).UTC().Format(time.RFC3339Nano), uint64(txn.Session))
	switch txn.Kind {
	case tree.KindOp:
		dst = appendOpText(dst, &txn.Op)
	case tree.KindMulti:
		dst = append(dst, " multi"...)
		for i := range txn.Ops {
			dst = appendOpText(append(dst, " |"...), &txn.Ops[i])
		}
	case tree.KindCreateSession:
		dst = append(dst, " createSession"...)
	case tree.KindAttachSession:
		dst = append(dst, " attachSession"...)
	case tree.KindCloseSession:
		dst = append(dst, " closeSession"...)
	case tree.KindSetProperty:
		dst = fmt.Appendf(dst, " setProperty name=%q", txn.Name)
	default:
		dst = append(dst, " nothing"...)
	}
	return append(dst, '\n')
}

func appendOpText(dst []byte, op *jute.Op) []byte {
	dst = fmt.Appendf(dst, " %v path=%q", op.Type, op.Path)
	switch op.Type {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		return fmt.Appendf(dst, " data=%q flags=%d ttl=%d acl=%q", op.Data, op.Flags, op.TTL, fmt.Sprint(op.ACL))
	case jute.OpSetData:
		dst = fmt.Appendf(dst, " data=%q", op.Data)
	case jute.OpSetACL:
		dst = fmt.Appendf(dst, " acl=%q", fmt.Sprint(op.ACL))
	}
	return fmt.Appendf(dst, " version=%d", op.Version)
}
