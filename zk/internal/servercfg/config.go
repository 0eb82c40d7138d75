package servercfg

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/security/digestid"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
)

// Endpoint is an address at which a server listens for clients; see zk.Endpoint.
type Endpoint struct {
	Network Network
	Address string
	TLS     *tls.Config
}

// Network opens listeners and connections; see zk.Network.
type Network interface {
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Config has the fields of zk.Config, where they are documented. Package zk copies them by name.
type Config struct {
	ID         int64
	Servers    []membership.ServerSpec
	Clients    []Endpoint
	Peers      Network
	PeerListen string

	ReconfigEnabled bool
	Relocate        bool
	OnMembership    func(membership.Membership)
	Standalone      bool

	PeerTLS    *tls.Config
	PeerSecret []byte

	PeerJoinSecret []byte

	DataDir    string
	DataLogDir string
	FS         vfs.FS
	Bootstrap  bool

	TickTime          time.Duration
	InitLimit         int
	SyncLimit         int
	MinSessionTimeout time.Duration
	MaxSessionTimeout time.Duration

	FrameBytesMax       int
	OutstandingMax      int
	OutstandingBytesMax int
	OutputBytesMax      int
	OutputBytesTotalMax int
	WatchBytesMax       int
	ClientCnxnsMax      int
	ConnectionsMax      int
	PeerQueueBytesMax   int
	SnapCount           int
	SnapBytes           int
	SnapRetainCount     int

	PurgeInterval       time.Duration
	ScrubBytesPerSecond int
	TreeBytesMax        int64

	SessionsMax            int
	SessionRateMax         int
	ReadOnlyMode           bool
	LocalSessions          bool
	LocalSessionsUpgrading bool

	ExtendedTypes          bool
	SuperDigest            string
	DisableDigest          bool
	EnsembleNames          []string
	X509SuperUser          string
	SASLPassword           func(user string) (password string, ok bool)
	SASLUsers              map[string]string
	SASLSuperUsers         []string
	SASLFailedClients      bool
	RequireAuth            []string
	DigestAlgorithm        string
	AuthSchemes            map[string]AuthScheme
	SkipACL                bool
	MayWrite               func(who []jute.ID, perm int32, path string) bool
	EnforceQuota           bool
	ContainerCheckInterval time.Duration
	ContainerNeverUsedMax  time.Duration
	ContainersPerMinute    int

	FourLetterWords []string

	AllowInsecure bool
	Logger        *slog.Logger

	Internal
}

// Internal holds the settings that zk.Config lacks. WithDefaults, package ensemble and tests set them.
type Internal struct {
	// CounterMax ends an epoch after so many entries. 0 means as many as a zxid can count.
	CounterMax uint32
	// Published replaces Servers in /zookeeper/config, unless it is nil or ReconfigEnabled is set.
	Published []membership.ServerSpec
	// Memory is the disk in memory that FS is or wraps, so that the event loop can write without waiting. It may be
	// nil.
	Memory *vfs.Mem
	// ShortHistory is set for a single server in memory. Its history serves no peer and fills the host's heap, so the
	// server keeps the history in proportion to its tree.
	ShortHistory bool
	// InNode is set for the server of an mq.Node, which is known by Relocate, or of a node: address. It refuses every
	// fork of its history, waits longer for missing voters at its start, and its advice names the commands for nodes.
	InNode bool
	// Killed becomes true when a test kills the server. A restart will not find later writes. It may be nil.
	Killed *atomic.Bool
}

// Package zoocfg needs these two values as well.
const (
	FrameBytesMaxAtMost = 32 << 20  // a request of this size still fits into a frame between peers
	DefaultSnapBytes    = 128 << 20 // a restart reads this much of the log into memory
)

// WithDefaults returns a copy in which defaults replace the zero values. The error lists every invalid setting.
func (c Config) WithDefaults() (Config, error) {
	snapshotsChosen := c.SnapCount != 0 || c.SnapBytes != 0 || c.PurgeInterval != 0
	negativeErrs := c.setNumbers() // fills in the numeric defaults
	c.DigestAlgorithm = cmp.Or(c.DigestAlgorithm, digestid.DefaultAlgorithm)

	if c.Peers == nil {
		c.Peers = tcp{}
	}
	c.Clients = slices.Clone(c.Clients)
	for i := range c.Clients {
		if c.Clients[i].Network == nil {
			c.Clients[i].Network = tcp{}
		}
	}
	c.Logger = loglimit.OrDefault(c.Logger)

	if c.FS == nil && c.DataDir != "" {
		c.FS = vfs.OS
	}
	if c.FS == nil {
		c.FS = vfs.NewMem()
	}
	if memory, ok := c.FS.(*vfs.Mem); ok {
		c.Memory = memory
	}
	c.InNode = c.InNode || c.Relocate
	c.ShortHistory = c.Memory != nil && len(c.Servers) <= 1 && !c.ReconfigEnabled && !snapshotsChosen
	if c.DataDir == "" {
		c.DataDir = "zk-" + strconv.FormatInt(c.ID, 10)
	}
	c.DataDir = vfs.Abs(c.FS, c.DataDir)
	c.DataLogDir = vfs.Abs(c.FS, c.DataLogDir)
	return c, errors.Join(append(c.validate(), negativeErrs...)...)
}

// Validate returns the error of WithDefaults.
func (c Config) Validate() error {
	_, err := c.WithDefaults()
	return err
}

func (c *Config) validate() (errs []error) {
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf("zk: config: "+format, args...)) }
	seen := make(map[int64]bool)
	for _, s := range c.Servers {
		if s.ID < 1 || s.ID > membership.ServerIDMax {
			fail("server id %d is not between 1 and %d", s.ID, membership.ServerIDMax)
		}
		if seen[s.ID] {
			fail("server id %d is listed twice", s.ID)
		}
		seen[s.ID] = true
	}
	if !seen[c.ID] {
		fail("ID %d is not one of Servers", c.ID)
	} else {
		for _, address := range c.PeerListenAddresses(c.Self()) {
			err := c.checkAddress(c.Peers, address)
			protectedByTLS := errors.Is(err, ErrExposed) && c.PeerTLS != nil
			if err != nil && !protectedByTLS {
				fail("server %d: peer address %q: %w", c.ID, address, err)
			}
		}
	}
	for _, e := range c.Clients {
		err := c.checkAddress(e.Network, e.Address)
		protectedByTLS := errors.Is(err, ErrExposed) && AuthenticatesClients(e.TLS)
		if err != nil && !protectedByTLS {
			fail("client address %q: %w", e.Address, err)
		}
	}
	if c.Relocate && !c.ReconfigEnabled {
		fail("Relocate needs ReconfigEnabled")
	}
	c.validateAuth(fail)

	if c.FrameBytesMax > FrameBytesMaxAtMost {
		fail("FrameBytesMax %d is above %d", c.FrameBytesMax, FrameBytesMaxAtMost)
	}
	if c.PeerQueueBytesMax < framesQueuedMin*c.FrameBytesMax {
		fail("PeerQueueBytesMax %d is less than %d times FrameBytesMax %d", c.PeerQueueBytesMax, framesQueuedMin, c.FrameBytesMax)
	}
	if c.OutputBytesTotalMax < outputFramesMin*c.FrameBytesMax {
		fail("OutputBytesTotalMax %d is less than %d times FrameBytesMax %d", c.OutputBytesTotalMax, outputFramesMin, c.FrameBytesMax)
	}
	if c.MinSessionTimeout < 0 || c.MaxSessionTimeout < c.MinSessionTimeout {
		fail("session timeouts: minimum %v, maximum %v", c.MinSessionTimeout, c.MaxSessionTimeout)
	}
	return errs
}

// OthersVote reports whether another server votes, and so could supply this server's state.
func (c *Config) OthersVote() bool {
	return slices.ContainsFunc(c.Servers, func(s membership.ServerSpec) bool { return s.ID != c.ID && !s.Observer })
}

// Self returns the server's own entry in Servers.
func (c *Config) Self() membership.ServerSpec {
	i := slices.IndexFunc(c.Servers, func(s membership.ServerSpec) bool { return s.ID == c.ID })
	return c.Servers[i]
}

// NoLeaderPage is the page of the manual that messages name when servers cannot elect a leader by themselves.
const NoLeaderPage = "https://github.com/vivarium-go/vivarium/blob/main/zk/docs/operations/no-leader.md"

// With ShortHistory, log segments and the history in memory have ShortHistoryBytes. A snapshot is due when the writes
// since the last one exceed both ShortHistoryBytes and ShortHistoryFactor times the tree's size.
const (
	ShortHistoryBytes  = 1 << 20
	ShortHistoryFactor = 4
)

// TimerTick returns the period of the event loop's timer. The renewal of a session may have to wait for the next tick,
// so even the shortest session timeout must span several ticks.
func (c *Config) TimerTick() time.Duration {
	tick := min(c.TickTime/5, c.MinSessionTimeout/10, 100*time.Millisecond)
	return max(tick, 5*time.Millisecond)
}

// IsStandalone reports whether the server is alone and cannot grow into an ensemble.
func (c *Config) IsStandalone() bool {
	return len(c.Servers) == 1 && (c.Standalone || !c.ReconfigEnabled)
}

// Votes reports whether Servers gives this server a vote.
func (c *Config) Votes() bool { return !c.Self().Observer }

// ClampTimeout returns the session timeout that the server grants to a client that asks for ms milliseconds.
func (c *Config) ClampTimeout(ms int32) time.Duration {
	return min(max(time.Duration(ms)*time.Millisecond, c.MinSessionTimeout), c.MaxSessionTimeout)
}

// IsKilled reports whether a test has killed the server.
func (c *Config) IsKilled() bool { return c.Killed != nil && c.Killed.Load() }

// FourLetterNames lists all four-letter words.
var FourLetterNames = []string{
	"conf", "cons", "crst", "dirs", "dump", "envi", "gtmk", "hash", "isro", "mntr", "ruok", "srst", "srvr", "stat", "stmk", "wchc", "wchp", "wchs",
}
