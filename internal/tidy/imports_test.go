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
	"wal/vfs":                              {"internal/base/descriptors", "internal/base/invariant", "internal/base/retry"},
	"wal":                                  {"wal/vfs", "internal/storage/opendir", "internal/base/crcfix", "internal/base/descriptors", "internal/base/invariant", "internal/base/sendfile", "internal/base/retry", "internal/base/uncached"},
	"internal/base":                        {"internal/base"},
	"internal/security":                    {"internal/base", "internal/security"},
	"internal/testtools":                   {"internal/base", "internal/security", "internal/testtools"},
	"internal/testtools/testmqtt":          {"internal/mqtt/packet"},
	"internal/storage":                     {"internal/base", "wal/vfs"},
	"zk/internal/space":                    {"zk/internal/jute", "zk/internal/tree", "internal/storage", "wal/vfs"},
	"internal/tidy":                        {},
	"zk":                                   {"zk/internal", "wal/vfs", "internal", "internal/base/wake"},
	"zk/recipes":                           {"zk", "internal/base/retry", "internal/base/wake"},
	"zk/zktest":                            {"internal/testtools/inject", "internal/base/memnet", "zk/internal/intercept", "zk/internal/jute", "internal/testtools/testwatch", "zk", "wal/vfs", "internal/base/retry"},
	"mq":                                   {"internal/security/secret", "internal/address", "internal/base/pause", "internal/base/beat", "internal/base/clock", "internal/base/hashtrie", "internal/base/memnet", "internal/base/timer", "internal/base/goid", "internal/base/starthook", "mq/internal", "internal/security/tlsrenew", "zk", "wal/vfs", "internal/base/loglimit", "internal/base/nowait", "internal/base/retry", "internal/base/placement", "internal/base/wake"},
	"mq/mqtest":                            {"internal/base/pause", "internal/testtools/inject", "internal/base/memnet", "mq/internal/api/backend", "mq/internal/coordinator/classicgroup", "mq/internal/api/intercept", "mq/internal/protocol/kerr", "mq/internal/protocol/relay", "internal/testtools/testwatch", "mq", "mq/amqp", "mq/mqtt", "mq/stomp", "zk", "wal/vfs", "internal/base/retry"},
	"mq/internal/broker":                   {"mq/internal", "zk", "wal", "internal"},
	"mq/internal/api/backend":              {"internal/base/intervals", "mq/internal/backup/backupwire", "mq/internal/queue/queueadmin", "mq/internal/cluster/acl", "mq/internal/protocol/batch", "mq/internal/protocol/codec", "mq/internal/coordinator/consumergroup", "mq/internal/queue/delay", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/cluster/quota", "mq/internal/queue/share", "mq/internal/coordinator/txn", "mq/internal/protocol/wire", "internal/base/wake"},
	"mq/internal/api":                      {"internal/base/pause", "mq/internal/api/apimsg", "mq/internal/api/authz", "mq/internal/backup/backupwire", "mq/internal/api/intercept", "mq/internal/queue/queueadmin", "mq/internal/api/backend", "mq/internal/cluster/acl", "mq/internal/cluster/quota", "mq/internal/protocol/sasl", "mq/internal/protocol/tlsconn", "mq/internal/protocol/batch", "mq/internal/storage/bulkio", "mq/internal/protocol/codec", "mq/internal/coordinator/consumergroup", "mq/internal/queue/delay", "mq/internal/protocol/relay", "mq/internal/queue/share", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/coordinator/txn", "mq/internal/protocol/wire", "internal"},
	"mq/internal/config/brokercfg":         {"internal/base/pause", "mq/internal/queue/delay", "internal/base/clock", "mq/internal/api/backend", "mq/internal/cluster/acl", "mq/internal/coordinator/consumergroup", "mq/internal/config/configkeys", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/storage/partition", "mq/internal/protocol/sasl", "mq/internal/queue/share", "mq/internal/protocol/tlsconn", "mq/internal/cluster/znodeacl", "internal/security/tlsrenew", "wal/vfs", "zk", "internal/base/loopback"},
	"mq/internal/storage/partition":        {"mq/internal/protocol/batch", "mq/internal/protocol/codec", "mq/internal/storage/packfs", "mq/internal/queue/share", "mq/internal/storage/superseded", "wal", "internal"},
	"mq/internal/storage/dircheck":         {"mq/internal/protocol/batch", "mq/internal/cluster/zklayout", "mq/internal/storage/logdir", "mq/internal/storage/packfs", "mq/internal/storage/partition", "wal", "zk", "internal/base/owner"},
	"mq/internal/storage/packfs":           {"wal", "internal"},
	"mq/internal/cluster/metadata":         {"mq/internal/cluster/acl", "mq/internal/cluster/quota", "mq/internal/cluster/zklayout", "internal/base/hashtrie", "internal/base/invariant"},
	"mq/internal/broker/metrics":           {"internal/base", "mq/internal/api", "mq/internal/api/backend", "mq/internal/broker", "mq/internal/cluster/metadata", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/queue/queueadmin", "mq/internal/replication/peer", "mq/internal/replication/replicahost"},
	"mq/internal/storage/bulkio":           {"wal/vfs", "internal/base/descriptors", "internal/base/sendfile"},
	"mq/internal/config/configkeys":        {"mq/internal/cluster/acl", "mq/internal/protocol/sasl", "mq/internal/queue/share", "mq/internal/protocol/tlsconn", "internal"},
	"mq/internal/protocol/kerr":            {},
	"examples":                             {"mq", "mq/backup", "mq/console", "mq/mqtest", "zk", "zk/recipes", "zk/zktest", "wal", "wal/vfs"},
	"examples/vivarium":                    {"internal/cli/command"},
	"zk/internal/server":                   {"zk/internal", "wal", "internal", "internal/base/wake"},
	"zk/internal/zoocfg":                   {"zk/internal/listen", "zk/internal/membership", "zk/internal/servercfg", "internal"},
	"zk/internal/jute":                     {"internal/base/invariant"},
	"zk/internal/tree":                     {"zk/internal/jute", "internal/base/invariant"},
	"zk/internal/session":                  {"internal/base/invariant"},
	"zk/internal/watch":                    {"zk/internal/jute", "internal/base/invariant"},
	"zk/internal/zab":                      {"internal/base/invariant"},
	"zk/internal/migrate":                  {"zk/internal/apache", "zk/internal/jute", "zk/internal/tree", "zk/internal/zab", "internal/storage", "wal/vfs"},
	"zk/internal/diskhealth":               {"internal/base/stall", "wal/vfs"},
	"zk/internal/admission":                {"wal/vfs"},
	"mq/internal/cluster/znodeacl":         {"mq/internal/cluster/acl", "mq/internal/cluster/zklayout", "zk", "internal/base/retry"},
	"internal/base/owner":                  {"wal/vfs"},
	"zk/internal/apache":                   {"zk/internal/jute", "internal/base/invariant"},
	"internal/security/digestmd5":          {},
	"internal/security/keystore":           {},
	"zk/internal/txnlog":                   {"zk/internal/zab", "wal", "internal/storage", "internal/base/invariant"},
	"mq/internal/protocol/batch":           {"internal/base/invariant"},
	"mq/internal/protocol/codec":           {"mq/internal/protocol/batch", "internal/base/invariant"},
	"mq/internal/replication/replicastate": {"mq/internal/protocol/batch", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "internal/base/invariant"},
	"mq/internal/coordinator/classicgroup": {"mq/internal/coordinator/fsm", "mq/internal/protocol/kerr", "mq/internal/protocol/wire", "internal/base/invariant"},
	"mq/internal/coordinator/txn":          {"mq/internal/coordinator/fsm", "mq/internal/protocol/kerr", "mq/internal/protocol/wire", "internal/base/invariant"},
	"mq/internal/protocol/wire":            {},
	"mq/internal/cluster/zklayout":         {"internal/base/invariant"},
	"mq/internal/cluster/controller":       {"mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "internal/base/invariant", "internal/base/placement"},

	"mq/console":                    {"internal/mqtt/sessionadmin", "internal/base/loopback", "mq/internal/gateway/exchange/topology", "mq/internal/queue/queueadmin", "internal/security/tlsrenew", "mq", "mq/internal/protocol/batch", "mq/internal/broker/faultproxy", "mq/internal/protocol/codec", "mq/internal/queue/share", "mq/internal/protocol/wire", "zk", "internal/base/retry"},
	"mq/internal/broker/faultproxy": {"zk"},
	"mq/internal/api/intercept":     {"mq/internal/protocol/kerr", "mq/internal/protocol/relay", "mq/internal/protocol/wire"},
	"zk/internal/intercept":         {"zk/internal/jute"},

	"zk/internal/datadir":    {"internal/base", "internal/storage", "wal/vfs", "zk/internal/identity", "zk/internal/jute", "zk/internal/logentry", "zk/internal/migrate", "zk/internal/servercfg", "zk/internal/snapshot", "zk/internal/tree", "zk/internal/txnlog", "zk/internal/zab"},
	"zk/internal/digest":     {"zk/internal/logentry", "zk/internal/peer", "zk/internal/zab"},
	"zk/internal/ensemble":   {"internal/base", "internal/storage", "wal/vfs", "zk/internal/datadir", "zk/internal/membership", "zk/internal/server", "zk/internal/servercfg", "zk/internal/txnlog"},
	"zk/internal/identity":   {"zk/internal/logentry", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/limits":     {"internal/base"},
	"zk/internal/listen":     {"internal/base", "internal/security", "zk/internal/membership", "zk/internal/servercfg"},
	"zk/internal/logentry":   {"zk/internal/jute", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/membership": {"internal/base", "zk/internal/jute", "zk/internal/logentry", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/peer":       {"internal/base", "internal/security", "wal/vfs", "zk/internal/admission", "zk/internal/heartbeat", "zk/internal/identity", "zk/internal/jute", "zk/internal/limits", "zk/internal/listen", "zk/internal/membership", "zk/internal/servercfg", "zk/internal/slab", "zk/internal/snapshot", "zk/internal/space", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/reaper":     {"internal/base/slowclock", "zk/internal/jute", "zk/internal/servercfg", "zk/internal/tree"},
	"zk/internal/report":     {"internal/base", "internal/security", "internal/storage", "zk/internal/diskhealth", "zk/internal/jute", "zk/internal/membership", "zk/internal/servercfg", "zk/internal/stats", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/servercfg":  {"internal/base", "internal/security", "wal/vfs", "zk/internal/jute", "zk/internal/membership", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/slab":       {},
	"zk/internal/snapshot":   {"zk/internal/migrate", "zk/internal/tree", "zk/internal/zab"},
	"zk/internal/stats":      {"zk/internal/jute", "zk/internal/tree", "zk/internal/zab"},

	"internal/mqtt/sessionadmin": {"internal/mqtt/filter", "zk"},
	"internal/mqtt":              {"internal/mqtt", "internal/base/invariant"},

	"mq/crashtest": {"mq", "mq/mqtest", "zk", "internal/base/memnet", "internal/base/goid", "internal/base/retry", "internal/testtools"},

	"internal/address":              {"internal/base", "internal/security/secret", "internal/storage/clusterdir", "internal/storage/opendir", "wal/vfs"},
	"mq/internal/client/fetchlimit": {},

	"mq/periodic": {"internal/base/slowclock", "mq", "internal/base/retry"},

	"mq/table": {"mq", "mq/typed", "internal/base/retry", "internal/base/wake"},
	"mq/typed": {"mq"},

	"mq/internal/gateway/amqpfield": {},
	"internal/amqp":                 {},
	"mq/amqp":                       {"mq", "zk", "mq/internal/gateway/exchange", "mq/internal/gateway/amqpfield", "mq/internal/gateway", "internal/amqp", "internal/base"},
	"internal/testtools/testamqp":   {"internal/amqp/frame"},

	"internal/testtools/gatewaystate": {"internal/amqp/frame", "internal/mqtt/packet", "internal/testtools"},

	"mq/internal/gateway/exchange":          {"internal/base/slowclock", "mq", "zk", "mq/internal/gateway/exchange/definitions", "mq/internal/gateway/exchange/topology", "mq/internal/gateway/amqpfield", "mq/internal/gateway", "internal/base"},
	"mq/internal/gateway/exchange/topology": {"mq/internal/gateway/amqpfield", "mq/internal/gateway/exchange/selector"},
	"mq/internal/gateway/exchange/selector": {"mq/internal/gateway/amqpfield"},

	"mq/internal/gateway/exchange/definitions": {"mq/internal/gateway/amqpfield", "mq/internal/gateway/exchange/topology", "internal/base/properties"},

	"mq/internal/gateway": {"mq/internal/client/fetchlimit", "mq/internal/cluster/acl", "mq/internal/protocol/wire", "mq", "zk", "internal/base"},

	"mq/mqtt":                  {"internal/base/slowclock", "mq", "zk", "mq/internal/gateway", "mq/mqtt/internal", "internal/mqtt", "internal/base"},
	"mq/mqtt/internal/backlog": {"internal/mqtt", "mq/mqtt/internal/session"},
	"mq/mqtt/internal/session": {"internal/base/slowclock", "internal/mqtt"},

	"mq/stomp":                {"mq", "zk", "mq/internal/gateway/exchange", "mq/internal/gateway/amqpfield", "mq/internal/gateway", "mq/stomp/internal", "internal/base"},
	"mq/stomp/internal/frame": {},

	"examples/bus":    {"mq", "mq/table", "mq/typed"},
	"examples/export": {"mq", "mq/table"},
	"examples/shop":   {"mq", "mq/periodic", "mq/table", "mq/typed"},
	"examples/mqtt":   {"mq", "mq/mqtt"},

	"mq/internal/storage/logdir":          {"mq/internal/storage/damagedlog", "mq/internal/storage/setaside", "mq/internal/api/backend", "mq/internal/config/brokercfg", "mq/internal/storage/bulkio", "mq/internal/cluster/zklayout", "mq/internal/storage/mountid", "mq/internal/storage/packfs", "mq/internal/storage/partition", "wal", "internal/base", "internal/storage"},
	"mq/internal/replication/peer":        {"mq/internal/config/brokercfg", "mq/internal/cluster/metadata", "mq/internal/protocol/sasl", "mq/internal/protocol/tlsconn", "mq/internal/protocol/wire", "internal/base"},
	"mq/internal/cluster/zksession":       {"mq/internal/cluster/acl", "mq/internal/config/brokercfg", "mq/internal/cluster/controller", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/replication/peer", "mq/internal/replication/replicastate", "zk", "internal/base"},
	"mq/internal/replication/replicahost": {"internal/base", "mq/internal/api/backend", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/protocol/batch", "mq/internal/protocol/codec", "mq/internal/protocol/kerr", "mq/internal/protocol/wire", "mq/internal/replication/health", "mq/internal/replication/peer", "mq/internal/replication/repair", "mq/internal/replication/replicastate", "mq/internal/replication/upkeep", "mq/internal/storage/bulkio", "mq/internal/storage/logdir", "mq/internal/storage/partition", "mq/internal/storage/setaside", "wal", "zk"},
	"mq/internal/storage/damagedlog":      {"internal/base/intervals", "mq/internal/protocol/batch", "mq/internal/protocol/codec", "mq/internal/storage/partition", "mq/internal/storage/superseded", "wal", "wal/vfs"},
	"mq/internal/replication/health":      {"internal/base", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/replication/peer", "mq/internal/replication/replicastate", "mq/internal/storage/logdir", "zk"},
	"mq/internal/replication/repair":      {"internal/base", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/protocol/kerr", "mq/internal/replication/replicastate", "mq/internal/storage/bulkio", "mq/internal/storage/damagedlog", "mq/internal/storage/logdir", "mq/internal/storage/partition", "mq/internal/storage/setaside"},
	"mq/internal/replication/upkeep":      {"internal/base", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/config/brokercfg", "mq/internal/storage/logdir", "mq/internal/storage/partition"},
	"mq/internal/cluster/admin":           {"mq/internal/protocol/wire", "mq/internal/cluster/acl", "mq/internal/api/backend", "mq/internal/config/brokercfg", "mq/internal/cluster/controller", "mq/internal/queue/delay", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/replication/peer", "mq/internal/cluster/quota", "mq/internal/queue/share", "mq/internal/cluster/zksession", "zk", "internal/base"},

	"mq/backup":                     {"mq", "mq/internal/api/backend", "mq/internal/backup/backupwire", "mq/internal/protocol/kerr", "mq/internal/replication/peer", "mq/internal/backup/restore", "mq/internal/protocol/sasl", "mq/internal/protocol/tlsconn", "zk", "wal/vfs", "internal/base", "internal/storage"},
	"mq/internal/backup/zkmirror":   {"mq/internal/cluster/zklayout", "zk", "internal/storage"},
	"mq/internal/backup/backupwire": {"mq/internal/protocol/kerr", "mq/internal/cluster/zklayout"},
	"mq/internal/backup/restore":    {"mq/internal/api/backend", "mq/internal/protocol/batch", "mq/internal/config/brokercfg", "mq/internal/protocol/codec", "mq/internal/coordinator/consumergroup", "mq/internal/coordinator/classicgroup", "mq/internal/cluster/zklayout", "mq/internal/storage/logdir", "mq/internal/cluster/metadata", "mq/internal/storage/partition", "mq/internal/queue/share", "mq/internal/coordinator/txn", "wal", "internal/storage"},

	"mq/internal/storage/superseded": {"wal/vfs"},

	"internal/storage/opendir": {"internal/storage/clusterdir", "wal/vfs"},

	"mq/internal/cluster/acl":      {"mq/internal/cluster/zklayout", "internal/base/hashtrie"},
	"mq/internal/cluster/quota":    {"mq/internal/cluster/zklayout", "internal/base/hashtrie"},
	"mq/internal/protocol/sasl":    {"internal/base/hashing", "mq/internal/protocol/kerr", "internal/security/tlskeys", "internal/security/tlsrenew"},
	"mq/internal/protocol/tlsconn": {"internal/security/secret", "internal/security/keystore", "internal/security/tlskeys", "internal/security/tlsrenew"},

	"mq/internal/client/transport": {"internal/security/secret", "internal/base/pause", "mq/internal/protocol/kerr", "mq/internal/protocol/relay", "mq/internal/protocol/sasl", "mq/internal/protocol/tlsconn", "mq/internal/protocol/wire", "internal/base/beat", "internal/base/hashtrie", "internal/base/nowait", "internal/base/redial", "internal/base/retry", "internal/base/wake", "internal/base/timer"},

	"mq/internal/coordinator":               {"internal/base/clock", "mq/internal/protocol/batch", "mq/internal/protocol/codec", "mq/internal/coordinator/fsm", "mq/internal/protocol/kerr", "internal/base/beat", "internal/base/retry", "internal/base/wake"},
	"mq/internal/coordinator/fsm":           {"internal/base/slowclock", "mq/internal/protocol/kerr"},
	"mq/internal/coordinator/consumergroup": {"mq/internal/coordinator/fsm", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/protocol/wire", "internal/base/invariant"},

	"mq/internal/queue/share":      {"internal/base/intervals", "internal/base/slowclock", "internal/mqtt/filter", "mq/internal/protocol/batch", "mq/internal/coordinator/fsm", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout"},
	"mq/internal/queue/delay":      {"internal/base/intervals", "internal/base/slowclock", "mq/internal/protocol/batch", "mq/internal/queue/share"},
	"mq/internal/protocol/relay":   {"mq/internal/protocol/batch", "mq/internal/protocol/kerr", "mq/internal/queue/share"},
	"mq/internal/queue/queueadmin": {"mq/internal/protocol/kerr", "mq/internal/queue/share", "mq/internal/protocol/wire"},
	"mq/internal/queue/queuehost":  {"mq/internal/cluster/acl", "mq/internal/protocol/relay", "internal/base/intervals", "internal/mqtt/filter", "internal/base/clock", "internal/base/timer", "internal/base/hashtrie", "internal/base/beat", "mq/internal/queue/queueadmin", "internal/base/retry", "mq/internal/api/backend", "mq/internal/protocol/wire", "mq/internal/protocol/batch", "mq/internal/protocol/codec", "mq/internal/coordinator", "mq/internal/coordinator/fsm", "mq/internal/queue/delay", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/cluster/metadata", "mq/internal/queue/share", "internal/base/retry"},

	"internal/cli/command":  {"internal/security/secret", "internal/base/escape", "internal/cli/cmdline", "internal/cli/daemon", "internal/cli/kafkacli", "internal/cli/mqttcli", "internal/cli/nodecli", "internal/cli/queuecli", "internal/cli/walcli", "internal/cli/zkcli", "zk"},
	"internal/cli/cmdline":  {"internal/base/properties", "mq", "zk"},
	"internal/cli/daemon":   {"internal/storage", "internal/cli/cmdline", "internal/cli/gatewayfile", "internal/cli/mqttcli", "internal/base/descriptors", "internal/storage/clusterdir", "wal/vfs", "mq", "mq/amqp", "mq/console", "mq/mqtt", "mq/stomp", "wal/vfs", "zk", "internal/security/jaas", "internal/cli/wsport"},
	"internal/cli/kafkacli": {"internal/cli/cmdline", "mq/backup", "internal/cli/transfer", "internal/base/placement", "internal/base/properties", "internal/base/retry", "mq", "wal", "zk", "internal/base/escape"},
	"internal/cli/transfer": {"internal/base/retry", "mq", "wal", "wal/vfs"},
	"internal/cli/mqttcli":  {"internal/mqtt/sessionadmin", "internal/base/retry", "zk", "internal/base/hashing", "internal/cli/cmdline", "internal/cli/gatewayfile", "internal/base/properties", "internal/mqtt/filter", "mq/mqtt"},
	"internal/cli/nodecli":  {"internal/security/secret", "internal/cli/cmdline", "mq"},
	"internal/cli/queuecli": {"internal/base/escape", "internal/cli/cmdline", "mq"},
	"internal/cli/walcli":   {"internal/cli/cmdline", "mq", "wal", "zk"},
	"internal/cli/wsport":   {"internal/base"},
	"internal/cli/zkcli":    {"internal/security/secret", "internal/base/escape", "internal/cli/cmdline", "zk", "internal/base/wake"},

	"mq/internal/api/authz":                     {"internal/base", "mq/internal/api/apimsg", "mq/internal/api/backend", "mq/internal/backup/backupwire", "mq/internal/cluster/acl", "mq/internal/cluster/metadata", "mq/internal/protocol/kerr", "mq/internal/protocol/relay", "mq/internal/protocol/wire", "mq/internal/queue/delay", "mq/internal/queue/queueadmin", "mq/internal/queue/share"},
	"mq/internal/api/apimsg":                    {"mq/internal/api/backend", "mq/internal/cluster/metadata", "mq/internal/protocol/kerr", "mq/internal/protocol/wire", "mq/internal/queue/share"},
	"mq/internal/backup/backuphost":             {"internal/base", "internal/storage/backupfile", "mq/internal/api/backend", "mq/internal/backup/backupwire", "mq/internal/backup/zkmirror", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/protocol/batch", "mq/internal/protocol/kerr", "mq/internal/replication/replicahost", "mq/internal/storage/partition", "zk"},
	"mq/internal/broker/changelog":              {"internal/base", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout"},
	"mq/internal/broker/clockwatch":             {"zk", "mq/internal/cluster/zklayout", "internal/base", "mq/internal/cluster/metadata", "mq/internal/protocol/wire", "mq/internal/replication/peer"},
	"mq/internal/broker/datadir":                {"internal/storage/clusterdir", "mq/internal/config/configkeys", "mq/internal/storage/logdir", "wal/vfs"},
	"mq/internal/broker/listeners":              {"internal/base", "internal/security/tlsrenew", "mq/internal/api", "mq/internal/cluster/metadata", "mq/internal/cluster/quota", "mq/internal/cluster/zklayout", "mq/internal/config/brokercfg", "mq/internal/protocol/sasl", "mq/internal/protocol/tlsconn", "mq/internal/replication/peer", "zk"},
	"mq/internal/broker/localcluster":           {"internal/storage", "internal/base/pause", "internal/base/memnet", "mq/internal/backup/restore", "mq/internal/broker", "mq/internal/broker/datadir", "mq/internal/broker/faultproxy", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/config/nestedcfg", "mq/internal/protocol/kerr", "mq/internal/protocol/sasl", "mq/internal/storage/logdir", "wal/vfs", "zk"},
	"mq/internal/broker/node":                   {"internal/storage", "internal/base", "internal/security/jaas", "mq/internal/api/backend", "mq/internal/broker", "mq/internal/broker/datadir", "mq/internal/cluster/controller", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/cluster/znodeacl", "mq/internal/config/brokercfg", "mq/internal/config/configkeys", "mq/internal/config/nestedcfg", "mq/internal/protocol/kerr", "mq/internal/protocol/sasl", "mq/internal/protocol/wire", "mq/internal/replication/peer", "mq/internal/storage/logdir", "mq/internal/storage/packfs", "wal/vfs", "zk"},
	"mq/internal/config/nestedcfg":              {},
	"mq/internal/coordinator/grouphost":         {"internal/base", "mq/internal/api/backend", "mq/internal/client/transport", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/coordinator", "mq/internal/coordinator/classicgroup", "mq/internal/coordinator/consumergroup", "mq/internal/coordinator/fsm", "mq/internal/coordinator/locate", "mq/internal/protocol/kerr", "mq/internal/protocol/relay", "mq/internal/queue/delay", "mq/internal/queue/queueadmin", "mq/internal/queue/share"},
	"mq/internal/coordinator/locate":            {"mq/internal/cluster/metadata", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr"},
	"mq/internal/coordinator/txnhost":           {"internal/base", "mq/internal/api/backend", "mq/internal/cluster/metadata", "mq/internal/cluster/zklayout", "mq/internal/cluster/zksession", "mq/internal/config/brokercfg", "mq/internal/coordinator", "mq/internal/coordinator/fsm", "mq/internal/coordinator/locate", "mq/internal/coordinator/txn", "mq/internal/protocol/batch", "mq/internal/protocol/kerr", "mq/internal/replication/peer", "zk"},
	"mq/internal/cluster/metadata/metadatatest": {"mq/internal/cluster/metadata", "mq/internal/cluster/zklayout"},

	"internal/cli/gatewayfile": {"internal/base/properties", "mq"},
}

// exactly lists the entries above that do not cover their subpackages.
var exactly = []string{
	"zk", "wal", "mq", "mq/mqtest", "zk/zktest", "zk/recipes", "wal/vfs",
	"mq/internal/api", "mq/internal/broker", "mq/internal/coordinator", "mq/internal/gateway",
}

// pure packages are values in, values out: no
// clock, no socket, no file, no goroutine, no lock but atomics.
var pure = []string{
	"zk/internal/jute", "zk/internal/tree", "zk/internal/session", "zk/internal/watch", "zk/internal/zab", "internal/security/digestmd5", "internal/security/keystore", "mq/internal/cluster/acl", "mq/internal/cluster/quota",
	"mq/internal/protocol/batch", "mq/internal/coordinator/fsm", "mq/internal/replication/replicastate", "mq/internal/cluster/controller", "mq/internal/coordinator/classicgroup", "mq/internal/protocol/kerr", "mq/internal/cluster/zklayout", "mq/internal/coordinator/txn", "mq/internal/protocol/wire",
	"mq/internal/coordinator/consumergroup", "mq/stomp/internal/frame", "internal/base/placement", "internal/base/hashtrie",
	"mq/internal/queue/share", "mq/internal/queue/delay", "mq/internal/protocol/relay", "internal/base/intervals", "internal/base/slowclock",
	"internal/mqtt/filter", "internal/mqtt/packet", "mq/mqtt/internal/backlog", "mq/mqtt/internal/session",
	"internal/amqp/frame", "mq/internal/gateway/amqpfield",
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
			if path == "github.com/coder/websocket" && s.dir != "internal/cli/wsport" && s.dir != "examples/mqtt" {
				t.Errorf("%s: only the command may link %s", s.at(imp), path)
			}
			if slices.Contains(pure, s.dir) && slices.Contains(impure, path) {
				t.Errorf("%s: %s is pure and may not import %s", s.at(imp), s.dir, path)
			}
		}
	}
}

// isLibrary reports whether a directory is part of what a service links. The test kits' names end in "test".
func isLibrary(dir string) bool {
	top, _, _ := strings.Cut(dir, "/")
	return slices.Contains([]string{"mq", "zk", "wal"}, top) && !strings.HasSuffix(dir, "test")
}

func mayImport(dir, target string) bool {
	if isLibrary(dir) && strings.HasPrefix(target, "internal/testtools/") {
		return false
	}
	if target == "internal/base/lazy" { // it stands for an initialized variable, which any package may have
		return true
	}
	if target == "internal/base/binread" { // it stands for encoding/binary
		return true
	}
	if target == "internal/base/abspath" { // it stands for filepath.Abs
		return true
	}
	if target == "internal/base/loglimit" { // it stands for slog.Default
		return true
	}
	if target == "internal/base/syserr" { // it stands for the errors of package syscall
		return true
	}
	if target == "internal/base/litter" { // whoever lists a directory needs it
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
