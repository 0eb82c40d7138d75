package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// ServerSpec is zk.ServerSpec.
type ServerSpec struct {
	ID       int64
	Peer     string
	Election string
	More     []PeerAddress
	Observer bool
	Client   string

	Group, Weight int64
}

// Endpoint is zk.Endpoint.
type Endpoint struct {
	Network Network
	Address string
	TLS     *tls.Config
}

// Network is zk.Network.
type Network interface {
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Config is zk.Config, where every field is documented. Package zk copies it field by field.
type Config struct {
	ID         int64
	Servers    []ServerSpec
	Clients    []Endpoint
	Peers      Network
	PeerListen string

	ReconfigEnabled bool
	Relocate        bool
	OnMembership    func(Membership)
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

	counterMax uint32 // see zab.Config; 0: all that a zxid holds

	published []ServerSpec // what /zookeeper/config names instead of Servers, without ReconfigEnabled; may be nil

	memory *vfs.Mem // what FS is or wraps, if writes to it take no time to speak of; else nil

	// shortHistory is set for a server that is alone and in memory. Its history serves no peer and fills the host's
	// heap, so it keeps one in proportion to its tree.
	shortHistory bool

	killed *atomic.Bool // what is written from now on is not on the disk that a restart finds; may be nil

	AllowInsecure bool
	Logger        *slog.Logger
}

// Bounds of what a configuration says.
const (
	ServerIDMax         = 254
	FrameBytesMaxAtMost = 32 << 20  // peers' frames carry it
	DefaultSnapBytes    = 128 << 20 // recovery reads as much into memory
)

const (
	defaultFrameBytesMax    = 0xfffff
	framesQueuedMin         = 8 // largest requests that a peer's queue has space for
	defaultOutstandingMax   = 1000
	defaultClientCnxnsMax   = 60
	defaultConnectionsMax   = 10_000
	defaultBytesQueuedMax   = 64 << 20
	defaultOutputTotalMax   = 256 << 20
	outputFramesMin         = 4 // largest replies for which there is space in all
	defaultSnapCount        = 100_000
	defaultSnapRetainCount  = 3
	defaultTreeBytesMax     = 2 << 30
	defaultScrubRate        = 1 << 20
	defaultTickTime         = 2 * time.Second
	maxSessionTimeoutAtMost = 40 * time.Second // default of the maximum, however short the tick

	defaultSessionsMax    = 100_000
	defaultSessionRateMax = 1000

	defaultContainerCheckInterval = time.Minute
	defaultContainersPerMinute    = 10_000
)

func setDefault[T int | int64 | time.Duration](field *T, value T) {
	if *field == 0 {
		*field = value
	}
}

// withDefaults fills in zero values, or reports all that is wrong.
func (c Config) withDefaults() (Config, error) {
	setDefault(&c.TickTime, defaultTickTime)
	setDefault(&c.InitLimit, 10)
	setDefault(&c.SyncLimit, 5)
	setDefault(&c.MinSessionTimeout, 2*c.TickTime)
	setDefault(&c.MaxSessionTimeout, max(20*c.TickTime, maxSessionTimeoutAtMost))
	setDefault(&c.FrameBytesMax, defaultFrameBytesMax)
	setDefault(&c.OutstandingMax, defaultOutstandingMax)
	setDefault(&c.OutstandingBytesMax, defaultBytesQueuedMax)
	setDefault(&c.OutputBytesMax, defaultBytesQueuedMax)
	setDefault(&c.OutputBytesTotalMax, defaultOutputTotalMax)
	setDefault(&c.WatchBytesMax, defaultBytesQueuedMax)
	setDefault(&c.ClientCnxnsMax, defaultClientCnxnsMax)
	setDefault(&c.ConnectionsMax, defaultConnectionsMax)
	setDefault(&c.PeerQueueBytesMax, max(defaultBytesQueuedMax, framesQueuedMin*c.FrameBytesMax))
	snapshotsChosen := c.SnapCount != 0 || c.SnapBytes != 0 || c.PurgeInterval != 0
	setDefault(&c.SnapCount, defaultSnapCount)
	setDefault(&c.SnapBytes, DefaultSnapBytes)
	setDefault(&c.SnapRetainCount, defaultSnapRetainCount)
	setDefault(&c.ScrubBytesPerSecond, defaultScrubRate)
	setDefault(&c.TreeBytesMax, defaultTreeBytesMax)
	setDefault(&c.SessionsMax, defaultSessionsMax)
	setDefault(&c.SessionRateMax, defaultSessionRateMax)
	setDefault(&c.ContainerCheckInterval, defaultContainerCheckInterval)
	setDefault(&c.ContainersPerMinute, defaultContainersPerMinute)
	c.DigestAlgorithm = cmp.Or(c.DigestAlgorithm, "SHA1")

	if c.Peers == nil {
		c.Peers = tcp{}
	}
	c.Clients = slices.Clone(c.Clients)
	for i := range c.Clients {
		if c.Clients[i].Network == nil {
			c.Clients[i].Network = tcp{}
		}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}

	if c.FS == nil && c.DataDir != "" {
		c.FS = vfs.OS
	}
	if c.FS == nil {
		c.FS = vfs.NewMem()
	}
	if memory, ok := c.FS.(*vfs.Mem); ok {
		c.memory = memory
	}
	c.shortHistory = c.memory != nil && len(c.Servers) <= 1 && !c.ReconfigEnabled && !snapshotsChosen
	if c.DataDir == "" {
		c.DataDir = "zk-" + strconv.FormatInt(c.ID, 10)
	}
	return c, c.validate()
}

// Validate is zk.Config.Validate.
func (c Config) Validate() error {
	_, err := c.withDefaults()
	return err
}

func (c *Config) validate() error {
	var errs []error
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf("zk: config: "+format, args...)) }
	seen := make(map[int64]bool)
	for _, s := range c.Servers {
		if s.ID < 1 || s.ID > ServerIDMax {
			fail("server id %d is not between 1 and %d", s.ID, ServerIDMax)
		}
		if seen[s.ID] {
			fail("server id %d is there twice", s.ID)
		}
		seen[s.ID] = true
	}
	if !seen[c.ID] {
		fail("ID %d is not one of Servers", c.ID)
	} else {
		for _, address := range c.peerListens(c.self()) {
			if err := c.checkAddress(c.Peers, address); err != nil && !(errors.Is(err, errExposed) && c.PeerTLS != nil) {
				fail("server %d: peer address %q: %w", c.ID, address, err)
			}
		}
	}
	for _, e := range c.Clients {
		if err := c.checkAddress(e.Network, e.Address); err != nil && !(errors.Is(err, errExposed) && authenticatesClients(e.TLS)) {
			fail("client address %q: %w", e.Address, err)
		}
	}
	if c.Relocate && !c.ReconfigEnabled {
		fail("Relocate needs ReconfigEnabled")
	}
	c.validateAuth(fail)

	for name, v := range map[string]int{
		"InitLimit": c.InitLimit, "SyncLimit": c.SyncLimit, "FrameBytesMax": c.FrameBytesMax, "OutstandingMax": c.OutstandingMax,
		"OutstandingBytesMax": c.OutstandingBytesMax,
		"OutputBytesMax":      c.OutputBytesMax, "OutputBytesTotalMax": c.OutputBytesTotalMax, "ConnectionsMax": c.ConnectionsMax, "PeerQueueBytesMax": c.PeerQueueBytesMax,
		"SnapCount": c.SnapCount, "SnapBytes": c.SnapBytes, "WatchBytesMax": c.WatchBytesMax, "SnapRetainCount": c.SnapRetainCount, "TickTime": int(c.TickTime),
		"ContainerNeverUsedMax": int(c.ContainerNeverUsedMax), "ContainersPerMinute": c.ContainersPerMinute,
	} {
		if v < 0 {
			fail("%s is negative: %d", name, v)
		}
	}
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
	return errors.Join(errs...)
}

// othersVote reports whether another server votes, and so could supply this server's state.
func (c *Config) othersVote() bool {
	return slices.ContainsFunc(c.Servers, func(s ServerSpec) bool { return s.ID != c.ID && !s.Observer })
}

// self is the server's own line in the configuration that it was started with.
func (c *Config) self() ServerSpec {
	i := slices.IndexFunc(c.Servers, func(s ServerSpec) bool { return s.ID == c.ID })
	return c.Servers[i]
}

// clientAddress is the server's address for clients in the configuration that it was
// started with. If its line has none, it is the only one without TLS.
func (c *Config) clientAddress() string {
	plain := slices.DeleteFunc(slices.Clone(c.Clients), func(e Endpoint) bool { return e.TLS != nil })
	if own := c.self().Client; own != "" || len(plain) != 1 {
		return own
	}
	return plain[0].Address
}

// peerListens are the addresses at which the server itself hears its peers when s is its line in the configuration. A
// host that its own line does not have is another name of one that is not in s any more, or a new one.
func (c *Config) peerListens(s ServerSpec) []string {
	own, is := peerAddresses(c.self()), peerAddresses(s)
	if c.PeerListen != "" {
		return []string{Moved(c.PeerListen, own[0], is[0])}
	}
	var at []string
	for i, address := range is {
		if IsUnspecified(hostOf(own[0])) {
			address = Moved(own[0], own[0], address)
		} else if i < len(own) && !hasHost(own, address) && !hasHost(is, own[i]) {
			address = Moved(own[i], own[i], address)
		}
		if !slices.Contains(at, address) {
			at = append(at, address)
		}
	}
	return at
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// hasHost says whether one of the addresses has the same host.
func hasHost(addresses []string, address string) bool {
	return slices.ContainsFunc(addresses, func(a string) bool { return hostOf(a) == hostOf(address) })
}

// IsUnspecified says whether a host means all interfaces.
func IsUnspecified(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "" || (err == nil && ip.IsUnspecified())
}

var errExposed = errors.New("reachable from other machines without TLS that authenticates clients: set AllowInsecure if that is meant")

// checkAddress refuses an address that other machines reach unless that was
// asked for: this protocol has no encryption of its own.
func (c *Config) checkAddress(n Network, address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("port %q is not a number up to 65535", port)
	}
	if _, overTCP := n.(tcp); !overTCP || c.AllowInsecure || loopback.IsHost(host) {
		return nil
	}
	return errExposed
}

// tcp is the Network of the operating system.
type tcp struct{}

func (tcp) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	var lc net.ListenConfig
	return lc.Listen(ctx, network, address)
}

func (tcp) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, network, address)
}

// shortHistoryBytes is the size of a short history's segments, of its window, and at least of the writes between two
// of its snapshots. These come when the writes are shortHistoryFactor times as large as the tree.
const (
	shortHistoryBytes  = 1 << 20
	shortHistoryFactor = 4
)

// timerTick returns the period of the loop's timer. A lease may wait for a tick, so the shortest session spans several.
func (c *Config) timerTick() time.Duration {
	tick := min(c.TickTime/5, c.MinSessionTimeout/10, 100*time.Millisecond)
	return max(tick, 5*time.Millisecond)
}
