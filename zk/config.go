package zk

import (
	"crypto/tls"
	"log/slog"
	"time"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/server"
)

// Endpoint is an address at which a server hears its clients. A server may have
// several: in memory for the host program, TCP for the world.
type Endpoint struct {
	Network Network // nil: TCP
	Address string  // host:port; port 0 picks a free one

	// TLS encrypts the connections (secureClientPort). Its ClientAuth says whether
	// clients show certificates; who shows a verified one has its subject as an id of
	// the scheme x509. Other machines may be let in without Config.AllowInsecure if
	// ClientAuth is tls.RequireAndVerifyClientCert. Nil: plain.
	TLS *tls.Config
}

// Config configures one server of an ensemble. Names are those of zoo.cfg, in
// Go's spelling; a zero value takes the default that stands beside it. Zero
// Clients means a server that hears no client.
type Config struct {
	ID      int64        // which of Servers this is
	Servers []ServerSpec // the whole ensemble, the same on every server
	Clients []Endpoint   // where clients are heard
	Peers   Network      // how peers reach one another; nil: TCP
	// PeerListen is where this server hears its peers, host:port, if that is not
	// its Peer address in Servers (quorumListenOnAllIPs).
	PeerListen string

	// ReconfigEnabled permits changes of the ensemble while it runs. Servers then is
	// only what the ensemble began as, or whom a new server asks to be let in: what
	// counts is in the history. A server that nobody has heard of may join as a
	// learner; it gets a vote by a reconfiguration.
	ReconfigEnabled bool
	// OnMembership is told of the configuration in force, as Server.Membership returns
	// it: first of the one that the server starts with, then whenever it may be
	// another. It must not wait. Nil: nobody is told.
	OnMembership func(Membership)
	// Standalone says that a server alone in its configuration is no ensemble
	// (standaloneEnabled of zoo.cfg): it cannot be reconfigured, and no ensemble can
	// be made smaller than two participants.
	Standalone bool

	// PeerTLS encrypts connections between servers. Both sides show a certificate,
	// which must be valid for the host of the server's address in the
	// configuration. RootCAs, ClientCAs and Certificates (or their callbacks) are the
	// caller's; ServerName and ClientAuth are set here. A GetConfigForClient is also
	// asked for the certificates and authorities that the server dials with.
	PeerTLS *tls.Config
	// PeerSecret, the same on every server, is what peers prove to each other that
	// they know, without showing it. It authenticates; it does not encrypt.
	PeerSecret []byte
	// PeerJoinSecret is what a server that is not in the configuration must prove to join (see ReconfigEnabled). Unlike
	// PeerSecret it can be introduced one server at a time, because members need not prove it. Once a member has, its id
	// is accepted without the proof only from a certificate with the same subject and alternative names; without
	// PeerTLS, not at all once every member has. Empty: nobody is asked.
	PeerJoinSecret []byte

	// DataDir holds what the server must not forget. Empty: memory. On few cores a
	// program that syncs much does better with a GOMAXPROCS two above their
	// number, since the runtime leaves a thread that waits for a disk its place
	// for a while.
	DataDir string
	// DataLogDir holds the transaction log, on the same FS. Empty: DataDir does.
	DataLogDir string
	// FS is the disk that DataDir is on. Nil: the operating system's, or memory
	// without a DataDir.
	FS vfs.FS
	// Bootstrap says that the ensemble is new, so that an empty data directory
	// is no lost disk (ZooKeeper's initialize file). A new ensemble whose servers are all
	// there begins without it; it lets a majority begin before the others are. Set it at
	// the first start of a server and never again: a majority whose disks were lost
	// begins anew if those that are away have the data. It does not count as soon as a
	// server that is there has some.
	Bootstrap bool

	TickTime          time.Duration // unit of the limits below; 2 s
	InitLimit         int           // ticks in which a follower must have synchronized; 10
	SyncLimit         int           // ticks without a word between leader and follower; 5
	MinSessionTimeout time.Duration // 2 ticks
	MaxSessionTimeout time.Duration // 20 ticks, 40 s at least

	FrameBytesMax  int // a client's frame (jute.maxbuffer); 1,048,575
	OutstandingMax int // requests of all clients that are not answered yet; 1,000
	// OutstandingBytesMax bounds the bytes of large requests, above 64 KiB, among
	// those; 64 MiB.
	OutstandingBytesMax int
	OutputBytesMax      int // bytes that a client has not read before it is cut off; 64 MiB
	// OutputBytesTotalMax bounds the memory of what all clients together have not
	// read, beyond 64 KiB for each. Above half of it large reads wait, for as long as
	// it takes to cut off clients that read nothing for 2 s; events do not wait, and
	// the client that would go above it with them is cut off. 256 MiB.
	OutputBytesTotalMax int
	WatchBytesMax       int // memory of one connection's watches, beyond which they are refused; 64 MiB
	ClientCnxnsMax      int // connections from one address, loopback and memory exempt; 60, negative: no limit
	ConnectionsMax      int // connections in all; 10,000
	PeerQueueBytesMax   int // bytes that a peer has not read, four times as many if it goes on reading, before it starts over; 64 MiB
	SnapCount           int // writes between snapshots; 100,000
	SnapBytes           int // bytes of writes between snapshots, which a restart reads into memory; 128 MiB
	SnapRetainCount     int // snapshots kept; 3

	// PurgeInterval is the time between two removals of older snapshots and of the
	// log below them. 0: after each snapshot; negative: never.
	PurgeInterval time.Duration

	// SessionsMax is how many sessions there may be; above it a client that wants a
	// new one is sent away. 100,000; negative: no limit.
	SessionsMax int
	// SessionRateMax is how many new sessions a second this server makes for clients
	// of other machines. 1,000; negative: no limit.
	SessionRateMax int
	// ReadOnlyMode lets a server that has lost its quorum serve reads to clients
	// that ask for it (readonlymode.enabled; ClientConfig.ReadOnly).
	ReadOnlyMode bool
	// LocalSessions makes new sessions known to their server only: quicker, but
	// without ephemerals, and ended by the server's end (localSessionsEnabled). The
	// same on every server.
	LocalSessions bool
	// LocalSessionsUpgrading makes a local session that creates an ephemeral one of
	// the ensemble (localSessionsUpgradingEnabled). Else that is ErrEphemeralOnLocal.
	LocalSessionsUpgrading bool

	// ExtendedTypes permits znodes with a time to live (extendedTypesEnabled); else
	// their creation is ErrUnimplemented. The leader's counts.
	ExtendedTypes bool
	// SuperDigest, user:digest as DigestACL writes it, is who passes every ACL
	// (DigestAuthenticationProvider.superDigest). Empty: nobody does. The same on
	// every server.
	SuperDigest string
	// DisableDigest refuses credentials of the scheme digest, that of SuperDigest among
	// them (DigestAuthenticationProvider.enabled=false).
	DisableDigest bool
	// EnsembleNames are what clients may call this ensemble in a credential of the
	// scheme ensemble, which makes them nobody: they ask whether they have come to the
	// right one (ensembleAuthName; EnsembleAuthenticationProvider). Who names another one
	// loses its connection, and tries the next server. Nil: the scheme is not known;
	// empty: any name will do.
	EnsembleNames []string
	// X509SuperUser is the subject of a client's certificate that passes every ACL
	// (X509AuthenticationProvider.superUser). Empty: none does.
	X509SuperUser string
	// SASLUsers are who may authenticate by SASL with the mechanism DIGEST-MD5, each
	// with its password: the lines user_NAME="PASSWORD" of a JAAS file. A client that
	// does is sasl:NAME; one called super is every user of that scheme. The mechanism is
	// weak (see ClientConfig.SASL); have TLS carry it. Empty: who tries gets no answer
	// to it and stays who it is.
	SASLUsers map[string]string
	// SASLSuperUsers are those of SASLUsers who pass every ACL (superUser,
	// superUser.N).
	SASLSuperUsers []string
	// SASLFailedClients lets clients whose authentication by SASL has failed go on as
	// nobody (allowSaslFailedClients). Else their connection ends with ErrAuthFailed.
	SASLFailedClients bool
	// RequireAuth are schemes of one of which a client must have an identity before it
	// may do anything else; who asks for something before gets ErrSessionRequiresSASL
	// and loses its connection (enforce.auth.schemes; "sasl" alone is
	// sessionRequireClientSASLAuth). digest, which takes any name and password, and
	// ip keep nobody out. Empty: nobody must.
	RequireAuth []string
	// DigestAlgorithm is the hash of the digest scheme, SHA1 if empty, SHA-256,
	// SHA-512, SHA3-256, … (DigestAuthenticationProvider.digestAlg). The same on
	// every server and for as long as there are ACLs made with it.
	DigestAlgorithm string
	// AuthSchemes are schemes beside world, auth, digest, ip, x509 and sasl, by name. The
	// same on every server.
	AuthSchemes map[string]AuthScheme
	// SkipACL has nobody's permissions checked (skipACL). The same on every server.
	SkipACL bool
	// MayWrite is asked, before the ACLs, about each write of this server's clients: perm is PermCreate, PermDelete,
	// PermWrite or PermAdmin, and path names the znode that is created, deleted, set or given an ACL. False refuses the
	// request, a multi as a whole, with ErrNoAuth. It can protect one name below a parent that is open to all, which an
	// ACL cannot. It is not asked about super users, or with SkipACL. It runs on many goroutines and must not wait.
	// Nil: only ACLs count.
	MayWrite func(who []ID, perm Perm, path string) bool
	// EnforceQuota refuses what goes beyond a quota's hard limits with
	// ErrQuotaExceeded (enforceQuota). Else quotas count and warn. The leader's counts.
	EnforceQuota bool
	// ContainerCheckInterval is how often a leader looks for containers and znodes
	// with a time to live that are to be deleted (znode.container.checkIntervalMs).
	// 0: a minute; negative: never.
	ContainerCheckInterval time.Duration
	// ContainerNeverUsedMax is the age at which a container that never had a child
	// is deleted (znode.container.maxNeverUsedIntervalMs). 0: never.
	ContainerNeverUsedMax time.Duration
	// ContainersPerMinute bounds how many of those a leader deletes
	// (znode.container.maxPerMinute); 10,000.
	ContainersPerMinute int

	// FourLetterWords are the four-letter words that are answered, "*" for all
	// (4lw.commands.whitelist). srvr always is. Nil: srvr and ruok.
	FourLetterWords []string

	// AllowInsecure permits addresses that other machines reach, without TLS. Each
	// is a warning in the log.
	AllowInsecure bool
	// Logger receives what an operator should know; nil: nothing is logged.
	Logger *slog.Logger
}

// machinery is the configuration as package server takes it, which cannot import this one.
func (c Config) machinery() server.Config {
	out := server.Config{
		ID:                     c.ID,
		Servers:                machinerySpecs(c.Servers),
		Clients:                machineryEndpoints(c.Clients),
		Peers:                  c.Peers,
		PeerListen:             c.PeerListen,
		ReconfigEnabled:        c.ReconfigEnabled,
		Standalone:             c.Standalone,
		PeerTLS:                c.PeerTLS,
		PeerSecret:             c.PeerSecret,
		PeerJoinSecret:         c.PeerJoinSecret,
		DataDir:                c.DataDir,
		DataLogDir:             c.DataLogDir,
		FS:                     c.FS,
		Bootstrap:              c.Bootstrap,
		TickTime:               c.TickTime,
		InitLimit:              c.InitLimit,
		SyncLimit:              c.SyncLimit,
		MinSessionTimeout:      c.MinSessionTimeout,
		MaxSessionTimeout:      c.MaxSessionTimeout,
		FrameBytesMax:          c.FrameBytesMax,
		OutstandingMax:         c.OutstandingMax,
		OutstandingBytesMax:    c.OutstandingBytesMax,
		OutputBytesMax:         c.OutputBytesMax,
		OutputBytesTotalMax:    c.OutputBytesTotalMax,
		WatchBytesMax:          c.WatchBytesMax,
		ClientCnxnsMax:         c.ClientCnxnsMax,
		ConnectionsMax:         c.ConnectionsMax,
		PeerQueueBytesMax:      c.PeerQueueBytesMax,
		SnapCount:              c.SnapCount,
		SnapBytes:              c.SnapBytes,
		SnapRetainCount:        c.SnapRetainCount,
		PurgeInterval:          c.PurgeInterval,
		SessionsMax:            c.SessionsMax,
		SessionRateMax:         c.SessionRateMax,
		ReadOnlyMode:           c.ReadOnlyMode,
		LocalSessions:          c.LocalSessions,
		LocalSessionsUpgrading: c.LocalSessionsUpgrading,
		ExtendedTypes:          c.ExtendedTypes,
		SuperDigest:            c.SuperDigest,
		DisableDigest:          c.DisableDigest,
		EnsembleNames:          c.EnsembleNames,
		X509SuperUser:          c.X509SuperUser,
		SASLUsers:              c.SASLUsers,
		SASLSuperUsers:         c.SASLSuperUsers,
		SASLFailedClients:      c.SASLFailedClients,
		RequireAuth:            c.RequireAuth,
		DigestAlgorithm:        c.DigestAlgorithm,
		AuthSchemes:            machinerySchemes(c.AuthSchemes),
		SkipACL:                c.SkipACL,
		EnforceQuota:           c.EnforceQuota,
		ContainerCheckInterval: c.ContainerCheckInterval,
		ContainerNeverUsedMax:  c.ContainerNeverUsedMax,
		ContainersPerMinute:    c.ContainersPerMinute,
		FourLetterWords:        c.FourLetterWords,
		AllowInsecure:          c.AllowInsecure,
		Logger:                 c.Logger,
	}
	if tell := c.OnMembership; tell != nil {
		out.OnMembership = func(m server.Membership) { tell(membershipOf(m)) }
	}
	if may := c.MayWrite; may != nil {
		out.MayWrite = func(who []jute.ID, perm int32, path string) bool {
			return may(converted(who, func(id jute.ID) ID { return ID(id) }), Perm(perm), path)
		}
	}
	return out
}

// configOf is the way back: what a zoo.cfg says is known to package server first.
func configOf(c *server.Config) Config {
	out := Config{
		ID:                     c.ID,
		Servers:                specsOf(c.Servers),
		Clients:                endpointsOf(c.Clients),
		Peers:                  c.Peers,
		PeerListen:             c.PeerListen,
		ReconfigEnabled:        c.ReconfigEnabled,
		Standalone:             c.Standalone,
		PeerTLS:                c.PeerTLS,
		PeerSecret:             c.PeerSecret,
		PeerJoinSecret:         c.PeerJoinSecret,
		DataDir:                c.DataDir,
		DataLogDir:             c.DataLogDir,
		FS:                     c.FS,
		Bootstrap:              c.Bootstrap,
		TickTime:               c.TickTime,
		InitLimit:              c.InitLimit,
		SyncLimit:              c.SyncLimit,
		MinSessionTimeout:      c.MinSessionTimeout,
		MaxSessionTimeout:      c.MaxSessionTimeout,
		FrameBytesMax:          c.FrameBytesMax,
		OutstandingMax:         c.OutstandingMax,
		OutstandingBytesMax:    c.OutstandingBytesMax,
		OutputBytesMax:         c.OutputBytesMax,
		OutputBytesTotalMax:    c.OutputBytesTotalMax,
		WatchBytesMax:          c.WatchBytesMax,
		ClientCnxnsMax:         c.ClientCnxnsMax,
		ConnectionsMax:         c.ConnectionsMax,
		PeerQueueBytesMax:      c.PeerQueueBytesMax,
		SnapCount:              c.SnapCount,
		SnapBytes:              c.SnapBytes,
		SnapRetainCount:        c.SnapRetainCount,
		PurgeInterval:          c.PurgeInterval,
		SessionsMax:            c.SessionsMax,
		SessionRateMax:         c.SessionRateMax,
		ReadOnlyMode:           c.ReadOnlyMode,
		LocalSessions:          c.LocalSessions,
		LocalSessionsUpgrading: c.LocalSessionsUpgrading,
		ExtendedTypes:          c.ExtendedTypes,
		SuperDigest:            c.SuperDigest,
		DisableDigest:          c.DisableDigest,
		EnsembleNames:          c.EnsembleNames,
		X509SuperUser:          c.X509SuperUser,
		SASLUsers:              c.SASLUsers,
		SASLSuperUsers:         c.SASLSuperUsers,
		SASLFailedClients:      c.SASLFailedClients,
		RequireAuth:            c.RequireAuth,
		DigestAlgorithm:        c.DigestAlgorithm,
		AuthSchemes:            schemesOf(c.AuthSchemes),
		SkipACL:                c.SkipACL,
		EnforceQuota:           c.EnforceQuota,
		ContainerCheckInterval: c.ContainerCheckInterval,
		ContainerNeverUsedMax:  c.ContainerNeverUsedMax,
		ContainersPerMinute:    c.ContainersPerMinute,
		FourLetterWords:        c.FourLetterWords,
		AllowInsecure:          c.AllowInsecure,
		Logger:                 c.Logger,
	}
	if tell := c.OnMembership; tell != nil {
		out.OnMembership = func(m Membership) { tell(m.machinery()) }
	}
	if may := c.MayWrite; may != nil {
		out.MayWrite = func(who []ID, perm Perm, path string) bool {
			return may(converted(who, func(id ID) jute.ID { return jute.ID(id) }), int32(perm), path)
		}
	}
	return out
}

// converted returns the elements of a slice as another type has them; nil stays nil.
func converted[From, To any](all []From, convert func(From) To) []To {
	if all == nil {
		return nil
	}
	out := make([]To, len(all))
	for i, v := range all {
		out[i] = convert(v)
	}
	return out
}

func machineryEndpoints(all []Endpoint) []server.Endpoint {
	return converted(all, func(e Endpoint) server.Endpoint {
		return server.Endpoint{Network: e.Network, Address: e.Address, TLS: e.TLS}
	})
}

func endpointsOf(all []server.Endpoint) []Endpoint {
	return converted(all, func(e server.Endpoint) Endpoint { return Endpoint{Network: e.Network, Address: e.Address, TLS: e.TLS} })
}
