package zk

import (
	"crypto/tls"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Endpoint is an address on which a server listens for clients. A server may have several, for example one in memory
// for the host program and one on TCP.
type Endpoint struct {
	Network Network // nil: TCP
	Address string  // host:port; port 0 picks a free one

	// TLS encrypts the connections (secureClientPort). Its ClientAuth decides whether clients present certificates; the
	// subject of a verified one becomes the client's id under the scheme x509. With tls.RequireAndVerifyClientCert the
	// endpoint may be reachable from other machines without Config.AllowInsecure. Nil: plain text.
	TLS *tls.Config
}

// Config configures one server of an ensemble. Names are those of zoo.cfg, in Go's spelling; a zero value takes the
// default given in the field's comment. A server without Clients accepts no client.
type Config struct {
	ID      int64        // which of Servers this is
	Servers []ServerSpec // the whole ensemble, the same on every server
	Clients []Endpoint   // where the server listens for clients
	Peers   Network      // how peers reach one another; nil: TCP
	// PeerListen is the host:port on which this server listens for peers, if that is not its Peer address in Servers
	// (quorumListenOnAllIPs).
	PeerListen string

	// ReconfigEnabled permits changes of a running ensemble. Servers is then only the initial membership, or the
	// servers that a new one contacts: the configuration in the history takes precedence. An unknown server may join as
	// a learner, and gets a vote by a reconfiguration.
	ReconfigEnabled bool
	// Relocate, with ReconfigEnabled, lets servers start with their data at new addresses, which Servers names. A
	// server that finds itself at a new address dials only Servers, and is refused by members that know it elsewhere,
	// until a reconfiguration has moved it. A majority that starts with the same new list needs no reconfiguration: it
	// stores the list, and takes a new identity, since it may be a copy whose original still runs. The other members
	// then join when they are started with that list. A server with Relocate also stops, instead of waiting, if it
	// starts beside servers with another history and cannot serve without them.
	Relocate bool
	// OnMembership is called with the configuration in force, as Server.Membership returns it: at the start, and
	// whenever it may have changed. It must not block. It may be nil.
	OnMembership func(Membership)
	// Standalone means that a server alone in its configuration is not an ensemble (standaloneEnabled): it cannot be
	// reconfigured, and no ensemble can shrink below two participants.
	Standalone bool

	// PeerTLS encrypts connections between servers. Both sides show a certificate, which must be valid for the host of
	// the server's address in the configuration. RootCAs, ClientCAs and Certificates (or their callbacks) are the
	// caller's; ServerName and ClientAuth are set here. A GetConfigForClient is also asked for the certificates and
	// authorities that the server dials with.
	PeerTLS *tls.Config
	// PeerSecret, the same on every server, is a secret that peers prove to each other without revealing it. It
	// authenticates; it does not encrypt.
	PeerSecret []byte
	// PeerJoinSecret is what a server that is not in the configuration must prove to join (see ReconfigEnabled). Unlike
	// PeerSecret it can be introduced one server at a time, because members need not prove it. Once a member has, its
	// id is accepted without the proof only from a certificate with the same subject and alternative names; without
	// PeerTLS, not at all once every member has. In a zoo.cfg, peerJoinSecretPath names a file that has it. Empty:
	// nobody is asked.
	PeerJoinSecret []byte

	// DataDir holds the server's durable state. Empty: memory. On few cores a program that syncs often does better with
	// a GOMAXPROCS two above their number, because a thread that waits for the disk keeps its processor for a while.
	DataDir string
	// DataLogDir holds the transaction log, on the same FS. Empty: DataDir does.
	DataLogDir string
	// FS is the disk that DataDir is on. Nil: the operating system's, or memory without a DataDir.
	FS vfs.FS
	// Bootstrap declares the ensemble new, so that an empty data directory is not taken for a lost disk (ZooKeeper's
	// initialize file). A new ensemble starts without it once all its servers are up; with it a majority is enough. Set
	// it only at a server's first start: otherwise a majority that has lost its disks starts afresh while the servers
	// with the data are away. It is ignored as soon as a reachable server has data.
	Bootstrap bool

	TickTime          time.Duration // unit of the limits below; 2 s
	InitLimit         int           // ticks in which a follower must have synchronized; 10
	SyncLimit         int           // ticks of silence allowed between leader and follower; 5
	MinSessionTimeout time.Duration // 2 ticks
	MaxSessionTimeout time.Duration // 20 ticks, 40 s at least

	FrameBytesMax  int // a client's frame (jute.maxbuffer); 1,048,575
	OutstandingMax int // requests of all clients that are not answered yet; 1,000
	// OutstandingBytesMax bounds the bytes of the outstanding requests that are larger than 64 KiB; 64 MiB. Four times
	// as many such requests may be arriving.
	OutstandingBytesMax int
	OutputBytesMax      int // of one response, and of other unread output before a client is disconnected; 64 MiB
	// OutputBytesTotalMax bounds the unread output of all clients together, beyond 64 KiB for each; 256 MiB. Above half
	// of it large reads wait while the server disconnects clients that read nothing for 2 s. Events do not wait: a
	// client whose events would exceed the limit is disconnected.
	OutputBytesTotalMax int
	WatchBytesMax       int // memory of one connection's watches; 64 MiB, but 64 KiB once all take 16 times that and 1 GiB
	ClientCnxnsMax      int // connections from one address, loopback and memory exempt; 60, negative: no limit
	ConnectionsMax      int // connections in all; 10,000
	PeerQueueBytesMax   int // bytes that a peer has not read, four times as many if it goes on reading, before it starts over; 64 MiB
	SnapCount           int // most writes between snapshots; 100,000
	SnapBytes           int // most bytes of writes between snapshots, which a restart reads into memory; 128 MiB
	SnapRetainCount     int // snapshots kept; 3

	// PurgeInterval is the time between two removals of older snapshots and of the
	// log below them; the first is at the start. 0: after each snapshot; negative: never.
	PurgeInterval time.Duration
	// ScrubBytesPerSecond is how fast the server reads its own files in the background, to find damage while it can
	// still replace them from memory. Between two passes it pauses for as long as 600 MiB would take, from a second to
	// an hour. 1 MiB; negative: no scrub. In zoo.cfg it is scrubBytesPerSecond.
	ScrubBytesPerSecond int
	// TreeBytesMax bounds the memory of the znodes, counted as their paths, data and long ACLs, and 300 bytes for each.
	// At the limit, writes that add to it fail with ErrQuotaExceeded; reads, deletions and other writes go on, and a
	// larger tree still loads. The leader's value counts, and writes in flight may exceed it. 2 GiB; negative: no
	// limit. In zoo.cfg it is treeBytesMax.
	TreeBytesMax int64

	// SessionsMax limits the number of sessions; further new ones are refused. 100,000; negative: no limit.
	SessionsMax int
	// SessionRateMax is how many new sessions a second this server makes for clients
	// of other machines. 1,000; negative: no limit.
	SessionRateMax int
	// ReadOnlyMode lets a server that has lost its quorum serve reads to clients
	// that ask for it (readonlymode.enabled; ClientConfig.ReadOnly).
	ReadOnlyMode bool
	// LocalSessions makes new sessions known only to their server (localSessionsEnabled). They are faster to create,
	// but have no ephemerals and end with the server. The same on every server.
	LocalSessions bool
	// LocalSessionsUpgrading turns a local session into a global one when it creates an ephemeral
	// (localSessionsUpgradingEnabled). Otherwise the create fails with ErrEphemeralOnLocal.
	LocalSessionsUpgrading bool

	// ExtendedTypes permits znodes with a time to live (extendedTypesEnabled); otherwise creating one fails with
	// ErrUnimplemented. The leader's setting applies.
	ExtendedTypes bool
	// SuperDigest, user:digest as DigestACL writes it, names the user who passes every ACL
	// (DigestAuthenticationProvider.superDigest). Empty: none. The same on every server.
	SuperDigest string
	// DisableDigest refuses credentials of the scheme digest, that of SuperDigest among
	// them (DigestAuthenticationProvider.enabled=false).
	DisableDigest bool
	// EnsembleNames are the names accepted in a credential of the scheme ensemble, which grants no identity: clients
	// use it to check that they reached the right ensemble (ensembleAuthName; EnsembleAuthenticationProvider). A client
	// that sends another name loses its connection and tries the next server. Nil: the scheme is unknown; empty: any
	// name is accepted.
	EnsembleNames []string
	// X509SuperUser is the subject of a client's certificate that passes every ACL
	// (X509AuthenticationProvider.superUser). Empty: none does.
	X509SuperUser string
	// SASLUsers maps the users who may authenticate by SASL DIGEST-MD5 to their passwords, like the lines
	// user_NAME="PASSWORD" of a JAAS file. An authenticated client is sasl:NAME; the user super matches every user of
	// that scheme. The mechanism is weak (see SASLLogin), so use TLS. Empty: a client that tries gets a null token and
	// no new identity.
	SASLUsers map[string]string
	// SASLPassword changes passwords while the server runs. If ok is true, its password goes before that of SASLUsers,
	// and an empty one withdraws the user. The server asks at each login and every second, and closes the connections
	// whose password is another by then. It is called concurrently and must not block. FileConfig.SASLUsers sets one
	// that follows the JAAS file. Nil: SASLUsers alone count.
	SASLPassword func(user string) (password string, ok bool)
	// SASLSuperUsers are those of SASLUsers who pass every ACL (superUser, superUser.N).
	SASLSuperUsers []string
	// SASLFailedClients lets a client whose SASL login failed continue unauthenticated (allowSaslFailedClients).
	// Otherwise its connection ends with ErrAuthFailed.
	SASLFailedClients bool
	// RequireAuth lists schemes, in one of which a client must have an identity before any other request. An earlier
	// request fails with ErrSessionRequiresSASL and ends the connection (enforce.auth.schemes; "sasl" alone is
	// sessionRequireClientSASLAuth). The schemes digest, which accepts any name and password, and ip keep nobody out.
	// Empty: no requirement.
	RequireAuth []string
	// DigestAlgorithm is the hash of the digest scheme, SHA1 if empty, SHA-256,
	// SHA-512, SHA3-256, … (DigestAuthenticationProvider.digestAlg). The same on
	// every server and for as long as there are ACLs made with it.
	DigestAlgorithm string
	// AuthSchemes are schemes beside world, auth, digest, ip, x509 and sasl, by name. The same on every server.
	AuthSchemes map[string]AuthScheme
	// SkipACL turns off all permission checks (skipACL). The same on every server.
	SkipACL bool
	// MayWrite is asked, before the ACLs, about each write of this server's clients: perm is PermCreate, PermDelete,
	// PermWrite or PermAdmin, and path names the znode that is created, deleted, set or given an ACL. False refuses the
	// request, a multi as a whole, with ErrNoAuth. It can protect one name below a parent that is open to all, which an
	// ACL cannot. It is not asked about super users, or with SkipACL. It runs on many goroutines and must not wait.
	// Nil: only ACLs count.
	MayWrite func(who []ID, perm Perm, path string) bool
	// EnforceQuota refuses writes beyond a quota's hard limits with ErrQuotaExceeded (enforceQuota). Otherwise quotas
	// only count and warn. The leader's setting applies.
	EnforceQuota bool
	// ContainerCheckInterval is how often a leader looks for containers and znodes with a time to live that are to be
	// deleted (znode.container.checkIntervalMs), first within 10 s of its election. 0: a minute; negative: never.
	ContainerCheckInterval time.Duration
	// ContainerNeverUsedMax is the age at which a container that never had a child
	// is deleted (znode.container.maxNeverUsedIntervalMs). 0: never.
	ContainerNeverUsedMax time.Duration
	// ContainersPerMinute bounds how many of those a leader deletes (znode.container.maxPerMinute); 10,000.
	ContainersPerMinute int

	// FourLetterWords are the four-letter words that are answered, "*" for all
	// (4lw.commands.whitelist). srvr always is. Nil: srvr and ruok.
	FourLetterWords []string

	// AllowInsecure permits addresses without TLS that other machines can reach. The server logs a warning for each.
	AllowInsecure bool
	// Logger receives what an operator should know. Nil: only warnings and errors are logged, to slog.Default.
	Logger *slog.Logger
}

// Validate reports every violation in the configuration, joined into one error. It opens no file and no port.
func (c Config) Validate() error { return c.internal().Validate() }
