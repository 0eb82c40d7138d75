package tidy_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"
)

// layers says which packages of this module each part may import. The longest
// prefix of a package's path decides.
var layers = map[string][]string{
	"wal/vfs":                     {"internal/base/descriptors", "internal/base/invariant", "internal/base/retry"},
	"wal":                         {"wal/vfs", "internal/base/crcfix", "internal/base/descriptors", "internal/base/invariant", "internal/base/sendfile", "internal/base/retry", "internal/base/uncached"},
	"internal/base":               {"internal/base"},
	"internal/security":           {"internal/base", "internal/security"},
	"internal/testtools":          {"internal/base", "internal/security", "internal/testtools"},
	"internal/testtools/testmqtt": {"internal/mqtt/packet"},
	"internal/storage":            {"internal/base", "wal/vfs"},
	"zk/internal/space":           {"zk/internal/jute", "zk/internal/tree", "internal/storage", "wal/vfs"},
	"internal/tidy":               {},
	"zk":                          {"zk/internal", "wal/vfs", "internal", "internal/base/wake"},
	"zk/recipes":                  {"zk", "internal/base/retry", "internal/base/wake"},
	"zk/zktest":                   {"internal/testtools/inject", "internal/base/memnet", "zk/internal/intercept", "zk/internal/jute", "internal/testtools/testwatch", "zk", "wal/vfs", "internal/base/retry"},
	"mq":                          {"internal/base/memnet", "internal/testtools/testwatch", "mq/internal", "internal/security/tlsrenew", "zk", "wal/vfs", "internal/base/loglimit", "internal/base/nowait", "internal/base/retry", "internal/base/placement", "internal/base/wake"},
	"mq/mqtest":                   {"internal/testtools/inject", "internal/base/memnet", "mq/internal/backend", "mq/internal/group", "mq/internal/intercept", "mq/internal/kerr", "mq/internal/relay", "internal/testtools/testwatch", "mq", "mq/amqp", "mq/mqtt", "mq/stomp", "zk", "wal/vfs", "internal/base/retry"},
	"mq/internal/broker":          {"mq/internal", "zk", "wal", "internal"},
	"mq/internal/backend":         {"mq/internal/cut", "mq/internal/manage", "mq/internal/acl", "mq/internal/batch", "mq/internal/codec", "mq/internal/consumergroup", "mq/internal/delay", "mq/internal/group", "mq/internal/kerr", "mq/internal/layout", "mq/internal/meta", "mq/internal/quota", "mq/internal/share", "mq/internal/txn", "mq/internal/wire", "internal/base/wake"},
	"mq/internal/api":             {"mq/internal/cut", "mq/internal/intercept", "mq/internal/manage", "mq/internal/backend", "mq/internal/acl", "mq/internal/quota", "mq/internal/sasl", "mq/internal/tlsconn", "mq/internal/batch", "mq/internal/burst", "mq/internal/codec", "mq/internal/consumergroup", "mq/internal/delay", "mq/internal/relay", "mq/internal/share", "mq/internal/group", "mq/internal/kerr", "mq/internal/layout", "mq/internal/meta", "mq/internal/txn", "mq/internal/wire", "internal"},
	"mq/internal/brokercfg":       {"internal/base/clock", "mq/internal/backend", "mq/internal/acl", "mq/internal/consumergroup", "mq/internal/kafkacfg", "mq/internal/layout", "mq/internal/meta", "mq/internal/partition", "mq/internal/sasl", "mq/internal/share", "mq/internal/tlsconn", "mq/internal/znodeacl", "internal/security/tlsrenew", "wal/vfs", "zk"},
	"mq/internal/partition":       {"mq/internal/batch", "mq/internal/codec", "mq/internal/pack", "mq/internal/share", "mq/internal/superseded", "wal", "internal"},
	"mq/internal/dircheck":        {"mq/internal/batch", "mq/internal/layout", "mq/internal/logdir", "mq/internal/pack", "mq/internal/partition", "wal", "zk", "internal/base/owner"},
	"mq/internal/pack":            {"wal", "internal"},
	"mq/internal/meta":            {"mq/internal/acl", "mq/internal/quota", "mq/internal/layout", "internal/base/hashtrie", "internal/base/invariant"},
	"mq/internal/metrics":         {"mq/internal/manage", "mq/internal/replicas", "mq/internal/api", "mq/internal/broker", "mq/internal/group", "mq/internal/meta", "internal/base/promtext"},
	"mq/internal/burst":           {"wal/vfs", "internal/base/descriptors", "internal/base/sendfile"},
	"mq/internal/kafkacfg":        {"mq/internal/sasl", "mq/internal/share", "mq/internal/tlsconn", "internal"},
	"mq/internal/kerr":            {},
	"examples":                    {"mq", "mq/backup", "mq/console", "mq/mqtest", "zk", "zk/recipes", "zk/zktest", "wal", "wal/vfs"},
	"examples/vivarium":           {"examples/vivarium/internal/command"},
	"zk/internal/server":          {"zk/internal", "wal", "internal", "internal/base/wake"},
	"zk/internal/zoocfg":          {"zk/internal/server", "internal"},
	"zk/internal/jute":            {"internal/base/invariant"},
	"zk/internal/tree":            {"zk/internal/jute", "internal/base/invariant"},
	"zk/internal/session":         {"internal/base/invariant"},
	"zk/internal/watch":           {"zk/internal/jute", "internal/base/invariant"},
	"zk/internal/zab":             {"internal/base/invariant"},
	"zk/internal/migrate":         {"zk/internal/apache", "zk/internal/jute", "zk/internal/tree", "zk/internal/zab", "internal/storage", "wal/vfs"},
	"zk/internal/diskhealth":      {"wal/vfs"},
	"zk/internal/admission":       {"wal/vfs"},
	"mq/internal/znodeacl":        {"mq/internal/acl", "mq/internal/layout", "zk", "internal/base/retry"},
	"internal/base/owner":         {"wal/vfs"},
	"zk/internal/apache":          {"zk/internal/jute", "internal/base/invariant"},
	"internal/security/digestmd5": {},
	"internal/security/keystore":  {},
	"zk/internal/txnlog":          {"zk/internal/zab", "wal", "internal/storage", "internal/base/invariant"},
	"mq/internal/batch":           {"internal/base/invariant"},
	"mq/internal/codec":           {"mq/internal/batch", "internal/base/invariant"},
	"mq/internal/replica":         {"mq/internal/batch", "mq/internal/kerr", "mq/internal/layout", "internal/base/invariant"},
	"mq/internal/group":           {"mq/internal/coordinator/fsm", "mq/internal/kerr", "mq/internal/wire", "internal/base/invariant"},
	"mq/internal/txn":             {"mq/internal/coordinator/fsm", "mq/internal/kerr", "mq/internal/wire", "internal/base/invariant"},
	"mq/internal/wire":            {},
	"mq/internal/layout":          {"internal/base/invariant"},
	"mq/internal/controller":      {"mq/internal/kerr", "mq/internal/layout", "internal/base/invariant", "internal/base/placement"},

	"mq/console":             {"mq/internal/exchange/topology", "mq/internal/manage", "internal/security/tlsrenew", "mq", "mq/internal/batch", "mq/internal/faultproxy", "mq/internal/codec", "mq/internal/share", "mq/internal/wire", "zk", "internal/base/retry"},
	"mq/internal/faultproxy": {"zk"},
	"mq/internal/intercept":  {"mq/internal/kerr", "mq/internal/relay", "mq/internal/wire"},
	"zk/internal/intercept":  {"zk/internal/jute"},

	"internal/mqtt": {"internal/mqtt", "internal/base/invariant"},

	"mq/periodic": {"mq", "internal/base/retry"},

	"mq/table": {"mq", "mq/typed", "internal/base/retry", "internal/base/wake"},
	"mq/typed": {"mq"},

	"mq/internal/field":           {},
	"internal/amqp":               {},
	"mq/amqp":                     {"mq", "zk", "mq/internal/exchange", "mq/internal/field", "mq/internal/gateway", "internal/amqp", "internal/base"},
	"internal/testtools/testamqp": {"internal/amqp/frame"},

	"internal/testtools/gatewaystate": {"internal/amqp/frame", "internal/mqtt/packet", "internal/testtools"},

	"mq/internal/exchange":          {"mq", "zk", "mq/internal/exchange/topology", "mq/internal/field", "mq/internal/gateway", "internal/base"},
	"mq/internal/exchange/topology": {"mq/internal/field"},

	"mq/internal/gateway": {"mq", "zk", "internal/base"},

	"mq/mqtt":                  {"mq", "zk", "mq/internal/gateway", "mq/mqtt/internal", "internal/mqtt", "internal/base"},
	"mq/mqtt/internal/session": {"internal/mqtt"},

	"mq/stomp":                {"mq", "zk", "mq/internal/exchange", "mq/internal/field", "mq/internal/gateway", "mq/stomp/internal", "internal/base"},
	"mq/stomp/internal/frame": {},

	"examples/bus":  {"mq", "mq/table", "mq/typed"},
	"examples/mqtt": {"mq", "mq/mqtt"},

	"mq/internal/logdir":    {"mq/internal/aside", "mq/internal/backend", "mq/internal/brokercfg", "mq/internal/burst", "mq/internal/layout", "mq/internal/mount", "mq/internal/pack", "mq/internal/partition", "wal", "internal/base", "internal/storage"},
	"mq/internal/peer":      {"mq/internal/brokercfg", "mq/internal/meta", "mq/internal/sasl", "mq/internal/tlsconn", "mq/internal/wire", "internal/base"},
	"mq/internal/zksession": {"mq/internal/acl", "mq/internal/brokercfg", "mq/internal/controller", "mq/internal/kerr", "mq/internal/layout", "mq/internal/meta", "mq/internal/peer", "mq/internal/replica", "zk", "internal/base"},
	"mq/internal/replicas":  {"mq/internal/aside", "mq/internal/backend", "mq/internal/batch", "mq/internal/brokercfg", "mq/internal/burst", "mq/internal/codec", "mq/internal/kerr", "mq/internal/layout", "mq/internal/logdir", "mq/internal/meta", "mq/internal/partition", "mq/internal/peer", "mq/internal/replica", "mq/internal/zksession", "zk", "wal", "internal/base"},
	"mq/internal/admin":     {"mq/internal/acl", "mq/internal/backend", "mq/internal/brokercfg", "mq/internal/controller", "mq/internal/delay", "mq/internal/group", "mq/internal/kerr", "mq/internal/layout", "mq/internal/meta", "mq/internal/peer", "mq/internal/quota", "mq/internal/share", "mq/internal/zksession", "zk", "internal/base"},

	"mq/backup":           {"mq", "mq/internal/backend", "mq/internal/cut", "mq/internal/kerr", "mq/internal/peer", "mq/internal/restore", "mq/internal/sasl", "mq/internal/tlsconn", "zk", "wal/vfs", "internal/base", "internal/storage"},
	"mq/internal/mirror":  {"mq/internal/layout", "zk", "internal/storage"},
	"mq/internal/cut":     {"mq/internal/kerr", "mq/internal/layout"},
	"mq/internal/restore": {"mq/internal/backend", "mq/internal/batch", "mq/internal/brokercfg", "mq/internal/codec", "mq/internal/consumergroup", "mq/internal/group", "mq/internal/layout", "mq/internal/logdir", "mq/internal/meta", "mq/internal/partition", "mq/internal/share", "mq/internal/txn", "wal", "internal/storage"},

	"mq/internal/superseded": {"wal/vfs"},

	"mq/internal/acl":     {"mq/internal/layout", "internal/base/hashtrie"},
	"mq/internal/quota":   {"mq/internal/layout", "internal/base/hashtrie"},
	"mq/internal/sasl":    {"mq/internal/kerr", "internal/security/tlskeys", "internal/security/tlsrenew"},
	"mq/internal/tlsconn": {"internal/security/keystore", "internal/security/tlskeys", "internal/security/tlsrenew"},

	"mq/internal/transport": {"mq/internal/kerr", "mq/internal/relay", "mq/internal/sasl", "mq/internal/tlsconn", "mq/internal/wire", "internal/base/beat", "internal/base/hashtrie", "internal/base/nowait", "internal/base/redial", "internal/base/retry", "internal/base/wake", "internal/base/timer"},

	"mq/internal/coordinator":     {"internal/base/clock", "mq/internal/batch", "mq/internal/codec", "mq/internal/coordinator/fsm", "mq/internal/kerr", "internal/base/beat", "internal/base/retry", "internal/base/wake"},
	"mq/internal/coordinator/fsm": {"mq/internal/kerr"},
	"mq/internal/consumergroup":   {"mq/internal/coordinator/fsm", "mq/internal/group", "mq/internal/kerr", "mq/internal/layout", "mq/internal/wire", "internal/base/invariant"},

	"mq/internal/share":  {"mq/internal/batch", "mq/internal/coordinator/fsm", "mq/internal/kerr", "mq/internal/layout"},
	"mq/internal/delay":  {"mq/internal/batch", "mq/internal/share"},
	"mq/internal/relay":  {"mq/internal/batch", "mq/internal/kerr", "mq/internal/share"},
	"mq/internal/manage": {"mq/internal/kerr", "mq/internal/share", "mq/internal/wire"},
	"mq/internal/queues": {"internal/base/clock", "internal/base/timer", "internal/base/hashtrie", "internal/base/beat", "mq/internal/manage", "internal/base/retry", "mq/internal/backend", "mq/internal/wire", "mq/internal/batch", "mq/internal/codec", "mq/internal/coordinator", "mq/internal/delay", "mq/internal/group", "mq/internal/kerr", "mq/internal/layout", "mq/internal/meta", "mq/internal/share", "internal/base/retry"},

	"examples/vivarium/internal/command":  {"examples/vivarium/internal/cmdline", "examples/vivarium/internal/daemon", "examples/vivarium/internal/kafkacli", "examples/vivarium/internal/mqttcli", "examples/vivarium/internal/nodecli", "examples/vivarium/internal/queuecli", "examples/vivarium/internal/walcli", "examples/vivarium/internal/zkcli", "zk"},
	"examples/vivarium/internal/cmdline":  {"internal/base/properties", "mq", "zk"},
	"examples/vivarium/internal/daemon":   {"examples/vivarium/internal/cmdline", "examples/vivarium/internal/gatewayfile", "examples/vivarium/internal/mqttcli", "internal/base/descriptors", "mq", "mq/amqp", "mq/console", "mq/mqtt", "mq/stomp", "wal/vfs", "zk"},
	"examples/vivarium/internal/kafkacli": {"examples/vivarium/internal/cmdline", "mq/backup", "examples/vivarium/internal/transfer", "internal/base/placement", "internal/base/properties", "internal/base/retry", "mq", "wal", "zk"},
	"examples/vivarium/internal/transfer": {"internal/base/retry", "mq", "wal", "wal/vfs"},
	"examples/vivarium/internal/mqttcli":  {"examples/vivarium/internal/cmdline", "examples/vivarium/internal/gatewayfile", "internal/base/properties", "internal/mqtt/filter", "mq/mqtt"},
	"examples/vivarium/internal/nodecli":  {"examples/vivarium/internal/cmdline", "mq"},
	"examples/vivarium/internal/queuecli": {"examples/vivarium/internal/cmdline", "mq"},
	"examples/vivarium/internal/walcli":   {"examples/vivarium/internal/cmdline", "mq", "wal", "zk"},
	"examples/vivarium/internal/zkcli":    {"examples/vivarium/internal/cmdline", "zk", "internal/base/wake"},

	"examples/vivarium/internal/gatewayfile": {"internal/base/properties", "mq"},
}

// exactly lists the entries above that do not cover their subpackages.
var exactly = []string{"zk", "wal", "mq", "mq/mqtest", "zk/zktest", "zk/recipes", "wal/vfs"}

// pure packages are values in, values out: no
// clock, no socket, no file, no goroutine, no lock but atomics.
var pure = []string{
	"zk/internal/jute", "zk/internal/tree", "zk/internal/session", "zk/internal/watch", "zk/internal/zab", "internal/security/digestmd5", "internal/security/keystore", "mq/internal/acl", "mq/internal/quota",
	"mq/internal/batch", "mq/internal/coordinator/fsm", "mq/internal/replica", "mq/internal/controller", "mq/internal/group", "mq/internal/kerr", "mq/internal/layout", "mq/internal/txn", "mq/internal/wire",
	"mq/internal/consumergroup", "mq/stomp/internal/frame", "internal/base/placement", "internal/base/hashtrie",
	"mq/internal/share", "mq/internal/delay", "mq/internal/relay",
	"internal/mqtt/filter", "internal/mqtt/packet", "mq/mqtt/internal/session",
	"internal/amqp/frame", "mq/internal/field",
}

var impure = []string{"net", "os", "time", "sync", "context", "log", "log/slog", "os/exec", "net/http"}

func TestLayers(t *testing.T) {
	for _, s := range sources(t) {
		if s.test || s.nested {
			continue
		}
		for _, imp := range s.ast.Imports {
			path, err := strconv.Unquote(imp.Path.Value)
			if err != nil {
				t.Fatal(err)
			}
			own, inside := strings.CutPrefix(path, module+"/")
			if inside && !mayImport(s.dir, own) {
				t.Errorf("%s: %s may not import %s", s.at(imp), s.dir, own)
			}
			if slices.Contains(pure, s.dir) && slices.Contains(impure, path) {
				t.Errorf("%s: %s is pure and may not import %s", s.at(imp), s.dir, path)
			}
		}
	}
}

func mayImport(dir, target string) bool {
	if target == "internal/base/lazy" { // it stands for an initialized variable, which any package may have
		return true
	}
	best, allowed := "", []string(nil)
	for prefix, list := range layers {
		if (dir == prefix || strings.HasPrefix(dir, prefix+"/")) && len(prefix) > len(best) {
			best, allowed = prefix, list
		}
	}
	for _, a := range allowed {
		below := strings.HasPrefix(target, a+"/")
		switch {
		case target == a:
			return true
		case below && !slices.Contains(exactly, a):
			return true
		case below && a == best: // a package's own subpackages
			return true
		case below && a == "wal" && target == "wal/vfs":
			return true
		}
	}
	return false
}
