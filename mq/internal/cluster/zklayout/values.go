package zklayout

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

const (
	// NoLeader is the leader of a partition that has none.
	NoLeader int32 = -1
	// NoIncarnation is the incarnation of a registration without one, such as Apache Kafka's.
	NoIncarnation int64 = -1
)

// Endpoint is one address at which a broker listens.
type Endpoint struct {
	Listener string // the listener's name: PLAINTEXT, INTERNAL
	Host     string
	Port     int32
	Protocol string // the security protocol: PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL
}

// Broker is the registration of a live broker, /brokers/ids/N.
type Broker struct {
	Endpoints   []Endpoint // the first one is also written in the old host and port fields, if its protocol is PLAINTEXT
	Rack        string     // empty: none
	Timestamp   int64      // milliseconds since 1970
	Incarnation int64      // data version of /brokers/incarnations/N after the multi that registered; NoIncarnation: unknown
	Lock        string     // names the locks of the data directories, which its process holds; empty: unknown
}

// Directory is a data directory of a broker.
type Directory struct {
	ID ID `json:"id"`
	// OfflineSince is the first incarnation that started without the directory; 0 if it is in use.
	OfflineSince int64 `json:"offlineSince,omitempty"`
}

// Incarnation is the value of /brokers/incarnations/N. The incarnation itself, an int64 elsewhere, is the znode's data
// version: only registration writes this znode, so the version grows with each one.
type Incarnation struct {
	Directories []Directory // as they were when the broker last finished rejoining
	Features
}

// Features lists what a broker supported at its last registration. A feature is used once all brokers concerned have
// it.
type Features struct {
	// Sparse: it replicates logs with the offset gaps that compaction leaves.
	Sparse bool `json:"sparse,omitempty"`
	// Thinning: it removes the finished messages that its leader has removed, and takes their gaps for no loss.
	Thinning bool `json:"thinning,omitempty"`
	// OfflineReplicas: it maintains PartitionState.Offline, and honors it as the controller.
	OfflineReplicas bool `json:"offlineReplicas,omitempty"`
	// Envelopes: as the controller it accepts forwarded requests in an Envelope, with their principals.
	Envelopes bool `json:"envelopes,omitempty"`
	// Reassignments: it completes them as the controller, and as a leader waits for ISR members it does not know yet.
	Reassignments bool `json:"reassignments,omitempty"`
	// Transactions: it takes part in transactions, as a coordinator and as a leader.
	Transactions bool `json:"transactions,omitempty"`
	// ConsumerGroups: it coordinates groups of the consumer protocol, and finds those of others.
	ConsumerGroups bool `json:"consumerGroups,omitempty"`
	// Failover: it honors suspicions as the controller, and refutes those about itself.
	Failover bool `json:"failover,omitempty"`
	// Resignations: it reports the health of its disks and links, and acts on the reports of others.
	Resignations bool `json:"resignations,omitempty"`
	// Packs: it reads partitions that share a journal. Until all brokers do, any of them may be rolled back.
	Packs bool `json:"packs,omitempty"`
	// FollowerReads: it serves consumers as a follower.
	FollowerReads bool `json:"followerReads,omitempty"`
	// Queues: it serves share groups, keeps their states, and moves delayed messages.
	Queues bool `json:"queues,omitempty"`
	// Comparisons: before it leads after a start or an unclean election, it compares its log with the other replicas'.
	Comparisons bool `json:"comparisons,omitempty"`
	// ReceiverConfigs: it combines what the receivers of a queue ask for, as a coordinator and as a leader.
	ReceiverConfigs bool `json:"wishes,omitempty"`
	// Management: it serves the requests of package queueadmin, and honors the cancellations of delayed messages.
	Management bool `json:"management,omitempty"`
	// StagedDelays: it delivers the delayed messages of committed transactions.
	StagedDelays bool `json:"stagedDelays,omitempty"`
	// KeyBacklogs: it knows that a queue's state may leave out the later records of a busy key.
	KeyBacklogs bool `json:"keyBacklogs,omitempty"`
	// LongJobs: it reads a queue's state of up to 250,000 unfinished records, and lets receivers reclaim their locks.
	LongJobs bool `json:"longJobs,omitempty"`
	// LargeQueues: it knows 16 levels of priority, queue.locks.max, and delayed messages of more than 1 MiB.
	LargeQueues bool `json:"largeQueues,omitempty"`
	// OffsetTopicIDs: it reads a committed offset's topic id, and the expiry time in a record that has such an id.
	OffsetTopicIDs bool `json:"offsetTopicIds,omitempty"`
	// Backups: it pauses appends while a backup notes the ends of the logs, and serves the backup's reads.
	Backups bool `json:"backups,omitempty"`
	// Repairs: it copies its damaged replicas anew, and maintains its entries in PartitionState.Damaged.
	Repairs bool `json:"repairs,omitempty"`
	// PrivateTopics: it closes the private topics and groups of gateways to wildcards.
	PrivateTopics bool `json:"privateTopics,omitempty"`
	// GatewayQueues: it knows the topic configuration gateway.queue.
	GatewayQueues bool `json:"gatewayQueues,omitempty"`
	// Passes: it opens each connection to another broker with the correlation id from metadata.Image.Pass.
	Passes bool `json:"passes,omitempty"`
	// Removals: as the controller it gives a node that is being removed no new replicas, and its node completes
	// removals.
	Removals bool `json:"removals,omitempty"`
	// ACLJournals: it reads the journals of long lists of ACLs, and folds them into Kafka's znodes.
	ACLJournals bool `json:"aclJournals,omitempty"`
}

// Topic is the value of /brokers/topics/T.
type Topic struct {
	ID       ID                // zero: written by Apache Kafka before 2.8
	Replicas [][]int32         // by partition; the first replica is the preferred leader
	Adding   map[int32][]int32 // by partition: replicas that a reassignment adds
	Removing map[int32][]int32 // by partition: replicas that a reassignment removes
}

// PartitionState is the value of /brokers/topics/T/partitions/P/state.
type PartitionState struct {
	ControllerEpoch int32
	Leader          int32 // NoLeader: offline
	LeaderEpoch     int32 // grows by one with each election
	ISR             []int32
	// LeaderIncarnation is the incarnation in which the leader was elected, and the only one in which it leads: a
	// restarted broker would otherwise write new records under the epoch of those it lost.
	LeaderIncarnation int64
	// Untrusted lists ISR members that may have lost data since they joined: after an unclean start without fsync, or
	// with another data directory. Only an operator can have one elected. The znode calls this list "suspect".
	Untrusted []int32
	// Offline lists replicas in failed data directories. None is elected until its broker removes it from the list.
	Offline []int32
	// Damaged lists the replicas that wait for a repair or are being repaired, in the order in which they are repaired.
	// A leader admits none of them to the ISR. Each broker adds and removes its own entry.
	Damaged []int32
	// Pending says why the leader does not serve yet. Clients are told that the partition has no leader.
	Pending Pending
	// Overruled lists replicas that may hold acknowledged records which the leader lacks. They save the records that
	// they truncate in separate files. A replica leaves the list when it joins the ISR.
	Overruled []int32
	// Inherited is the latest tail that a leader committed without a record of its own epoch.
	Inherited Tail
	// LogStart is the highest log start offset seen in a comparison of logs, if the best log began below it. The leader
	// deletes the records below it. It is reset to 0 when the ISR grows.
	LogStart int64
}

// Pending is a reason why an elected leader does not serve.
type Pending string

// The reasons. The empty string is none.
const (
	// PendingUnclean follows an unclean election, until the best of the live replicas has been found.
	PendingUnclean Pending = "unclean"
	// PendingRecords means that the leader lacks records which an absent replica may have.
	PendingRecords Pending = "records"
)

// Tail says that the leader of LeaderEpoch committed a log that ends at End with a record of LastEpoch. Records of the
// epochs in between were therefore never committed. The zero value says nothing.
type Tail struct {
	LeaderEpoch int32 `json:"leader_epoch"`
	LastEpoch   int32 `json:"last_epoch"`
	End         int64 `json:"end"`
}

// Clone returns a copy that shares nothing with s.
func (s PartitionState) Clone() PartitionState {
	s.ISR = slices.Clone(s.ISR)
	s.Untrusted = slices.Clone(s.Untrusted)
	s.Offline = slices.Clone(s.Offline)
	s.Overruled = slices.Clone(s.Overruled)
	s.Damaged = slices.Clone(s.Damaged)
	return s
}

// Equal reports whether two states are the same.
func (s PartitionState) Equal(o PartitionState) bool {
	sameLeader := s.Leader == o.Leader && s.LeaderEpoch == o.LeaderEpoch && s.LeaderIncarnation == o.LeaderIncarnation
	sameLog := s.Pending == o.Pending && s.Inherited == o.Inherited && s.LogStart == o.LogStart
	if s.ControllerEpoch != o.ControllerEpoch || !sameLeader || !sameLog {
		return false
	}

	sameFaults := slices.Equal(s.Untrusted, o.Untrusted) && slices.Equal(s.Offline, o.Offline) && slices.Equal(s.Damaged, o.Damaged)
	return sameFaults && slices.Equal(s.ISR, o.ISR) && slices.Equal(s.Overruled, o.Overruled)
}

// ControllerEntry is the value of /controller.
type ControllerEntry struct {
	Broker    int32
	Timestamp int64 // milliseconds since 1970
	// Epoch and EpochVersion are the value and data version that /controller_epoch got in the same multi, which the
	// controller's writes check. Both are -1 in an entry of Apache Kafka.
	Epoch        int32
	EpochVersion int32
}

// Tombstone is the value of /brokers/tombstones/ID.
type Tombstone struct {
	Topic    string
	ID       ID
	Replicas [][]int32 // by partition, as last assigned
}

// Brokers returns every broker that must confirm, ascending.
func (t Tombstone) Brokers() []int32 {
	var all []int32
	for _, r := range t.Replicas {
		all = append(all, r...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// ProducerIDBlock is the value of /latest_producer_id_block: the block last handed out, ends included.
type ProducerIDBlock struct {
	Broker int32
	Start  int64
	End    int64
}

// ConfigChange is the value of a /config/changes znode.
type ConfigChange struct {
	EntityPath string // topics/T, brokers/1
}

// decodeError says which kind of znode could not be read, and why.
func decodeError(what string, data []byte, err error) error {
	return fmt.Errorf("layout: %s %.80q: %w", what, data, err)
}

// unmarshal decodes exactly one JSON value.
func unmarshal(what string, data []byte, v any) error {
	if err := json.Unmarshal(data, v); err != nil {
		return decodeError(what, data, err)
	}
	return nil
}

// marshal encodes v in field order, without HTML escaping. Values of this package always encode.
func marshal(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return nil
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n"))
}

// EncodeControllerEpoch returns the value of /controller_epoch.
func EncodeControllerEpoch(epoch int32) []byte { return strconv.AppendInt(nil, int64(epoch), 10) }

// DecodeControllerEpoch reads the value of /controller_epoch.
func DecodeControllerEpoch(data []byte) (int32, error) {
	n, err := strconv.ParseInt(string(data), 10, 32)
	if err != nil || n < 0 {
		return 0, decodeError("controller epoch", data, fmt.Errorf("not a number that fits"))
	}
	return int32(n), nil
}

// The parents of the znodes with ACLs (package acl), and of those with passwords and quotas (package quota).
const (
	LiteralACLsPath        = "/kafka-acl"
	PrefixedACLsPath       = "/kafka-acl-extended/prefixed"
	ACLJournalsPath        = "/kafka-acl-extended/journals"
	LiteralACLChangesPath  = "/kafka-acl-changes"
	PrefixedACLChangesPath = "/kafka-acl-extended-changes"
	UserConfigsPath        = "/config/users"
	ClientConfigsPath      = "/config/clients"
	IPConfigsPath          = "/config/ips"
)

// parseSecurity parses the path of a znode with ACLs, passwords or quotas.
func parseSecurity(path string) Ref {
	below := func(parent string) bool {
		rest, ok := strings.CutPrefix(path, parent)
		return ok && strings.HasPrefix(rest, "/")
	}
	switch {
	case path == LiteralACLsPath, path == PrefixedACLsPath, path == ACLJournalsPath,
		below(LiteralACLsPath), below(PrefixedACLsPath), below(ACLJournalsPath):
		return Ref{Kind: KindACL, Entity: path}
	case below(UserConfigsPath), below(ClientConfigsPath), below(IPConfigsPath):
		return Ref{Kind: KindClientConfig, Entity: path}
	}
	return Ref{}
}

// DecodeSecretConfig is DecodeConfig for a znode that may hold passwords: its error does not quote the value.
func DecodeSecretConfig(data []byte) (map[string]string, error) {
	config, err := DecodeConfig(data)
	if err != nil {
		return nil, errors.New("the znode holds no configuration in JSON")
	}
	return config, nil
}

// SuspicionsPath is the parent of all suspicions.
const SuspicionsPath = "/brokers/suspicions"

// SuspicionPath says that a broker is taken for dead before its session has ended.
func SuspicionPath(broker int32) string { return SuspicionsPath + "/" + itoa(broker) }

// Suspicion is the value of /brokers/suspicions/N, which says that a broker's process seems to be dead.
type Suspicion struct {
	// Incarnation is the registration whose address refused connections. The suspicion says nothing about any other.
	Incarnation int64 `json:"incarnation"`
	// By is the broker that was refused.
	By int32 `json:"by"`
}

type suspicionJSON struct {
	Version int `json:"version"`
	Suspicion
}

// EncodeSuspicion returns the value of /brokers/suspicions/N.
func EncodeSuspicion(s Suspicion) []byte { return marshal(suspicionJSON{1, s}) }

// DecodeSuspicion reads the value of /brokers/suspicions/N.
func DecodeSuspicion(data []byte) (Suspicion, error) {
	var v suspicionJSON
	if err := unmarshal("suspicion", data, &v); err != nil {
		return Suspicion{}, err
	}
	if v.Version < 1 {
		return Suspicion{}, decodeError("suspicion", data, errUnversioned)
	}
	return v.Suspicion, nil
}

// ID is Kafka's Uuid: of a topic, a cluster or a data directory. The zero value stands for none.
type ID [16]byte

// NewID draws a version 4 UUID from rng. The text form never begins with '-', which command lines mistake for a flag.
func NewID(rng *rand.Rand) ID {
	for {
		var id ID
		hi := rng.Uint64()
		lo := rng.Uint64()
		for i := range 8 {
			id[i], id[8+i] = byte(hi>>(8*i)), byte(lo>>(8*i))
		}
		id[6] = id[6]&0x0f | 0x40
		id[8] = id[8]&0x3f | 0x80
		if id.String()[0] != '-' {
			return id
		}
	}
}

// String returns the 22 characters that Kafka writes: URL-safe base64 without padding.
func (id ID) String() string { return base64.RawURLEncoding.EncodeToString(id[:]) }

// AppendTo appends String's form.
func (id ID) AppendTo(b []byte) []byte { return base64.RawURLEncoding.AppendEncode(b, id[:]) }

// IsZero reports whether id stands for none.
func (id ID) IsZero() bool { return id == ID{} }

// ParseID reads the 22 characters of String.
func ParseID(s string) (ID, error) {
	var id ID
	if len(s) != 22 {
		return id, fmt.Errorf("layout: id %.40q: has %d characters, not 22", s, len(s))
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(s)
	if err != nil {
		return id, fmt.Errorf("layout: id %q: %w", s, err)
	}
	copy(id[:], b)
	return id, nil
}

// MarshalText writes String's form; the zero value is written as well.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText reads String's form; empty text gives the zero value.
func (id *ID) UnmarshalText(b []byte) error {
	if len(b) == 0 {
		*id = ID{}
		return nil
	}
	v, err := ParseID(string(b))
	if err != nil {
		return err
	}
	*id = v
	return nil
}
