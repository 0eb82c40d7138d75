package console

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"embed"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Config says what a console shows, to whom, and what they may do. It needs Cluster, Kafka.Seeds or Zookeeper.Servers,
// and a login: Password or Hosts. A console without a login responds to every request with 403.
type Config struct {
	// Cluster is a cluster in this process. The console shows its ensemble too, if that is in this process.
	Cluster *mq.Cluster
	// Kafka is how the console connects to brokers, vivarium's or Apache's. If Seeds is empty, the console uses
	// Cluster.Connect, with the brokers' own login.
	Kafka mq.ClientConfig
	// Zookeeper is how the console connects to the ensemble. If Servers is empty, the console connects to the ensemble
	// of Cluster, with the SASL and Auth of this field.
	Zookeeper zk.ClientConfig
	// AllowWrites lets viewers produce records, create topics, change settings, reset offsets, and manage queues, which
	// includes purging and deleting them.
	AllowWrites bool
	// AllowFaults lets viewers kill, restart, cut off and slow down the brokers and servers of Cluster. The last two
	// need a network in memory or, for brokers, that of NewFaultNetwork.
	AllowFaults bool
	// Password is the console's own login. The browser asks for it (HTTP Basic), and any user name will do. Use a long
	// random text, and HTTPS if viewers are on other machines.
	Password string
	// Hosts are the names or IP addresses, without ports, under which other machines may open the console. Without a
	// Password they declare that the program has wrapped the handler in a login of its own. Localhost and loopback
	// addresses always need the Password, because every user of the machine and every proxy on it can use them.
	Hosts []string
	// RequestsMax bounds the requests that are served at once. An open page takes one, and a second while it polls
	// or acts. 0: 64.
	RequestsMax int
}

func (c *Config) validate() error {
	var errs []error
	if !c.hasKafka() && !c.hasZookeeper() {
		errs = append(errs, errors.New("console: nothing to show: Config needs Cluster, Kafka.Seeds or Zookeeper.Servers"))
	}

	if c.AllowFaults && c.Cluster == nil {
		errs = append(errs, errors.New("console: Config.AllowFaults needs Config.Cluster"))
	}
	if c.RequestsMax < 0 {
		errs = append(errs, fmt.Errorf("console: Config.RequestsMax is %d", c.RequestsMax))
	}

	for _, entry := range c.Zookeeper.Servers {
		if _, _, err := zk.ParseConnectString(entry); err != nil {
			errs = append(errs, fmt.Errorf("console: Config.Zookeeper.Servers: %w", err))
		}
	}

	for _, host := range c.Hosts {
		if _, err := netip.ParseAddr(host); err != nil && (host == "" || strings.ContainsAny(host, ":/*, ")) {
			errs = append(errs, fmt.Errorf("console: Config.Hosts has %q, which is not a name or an IP address without a port", host))
		}
	}
	return errors.Join(errs...)
}

func (c *Config) hasKafka() bool     { return c.Cluster != nil || len(c.Kafka.Seeds) > 0 }
func (c *Config) hasZookeeper() bool { return c.ensemble() != nil || len(c.Zookeeper.Servers) > 0 }

// ensemble returns the ensemble in this process, or nil.
func (c *Config) ensemble() *zk.Ensemble {
	if c.Cluster == nil {
		return nil
	}
	return c.Cluster.Ensemble()
}

// Handler serves the page. It is safe for concurrent use.
type Handler struct {
	cfg    Config
	faults *faults         // what viewers have done to the cluster under AllowFaults
	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup // requests and backends
	writes recentWrites

	mu struct {
		sync.Mutex
		redriving map[string]bool // by queue: on Apache Kafka, concurrent redrives would resend dead letters twice
		requests  int
		backend   *backend // the clients and polled results that all viewers share; nil while there is no viewer
	}
}

// New returns a console. It connects when the first viewer comes, so a cluster that is down is not an error here.
func New(cfg Config) (*Handler, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if cfg.Cluster != nil && !cfg.hasZookeeper() { // the cluster is one mq.Node, which has a server but no Ensemble
		own := cfg.Cluster.ZookeeperConfig()
		cfg.Zookeeper.Servers = own.Servers
		cfg.Zookeeper.Network = own.Network
	}
	cfg.RequestsMax = cmp.Or(cfg.RequestsMax, 64)
	h := &Handler{cfg: cfg, faults: newFaults(cfg.Cluster)}
	h.mu.redriving = map[string]bool{}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h, nil
}

// Close ends the viewers' streams and the console's connections, and heals what viewers have cut off or slowed down.
// Call it before http.Server.Shutdown, which would wait for the streams, and before closing the cluster. It is
// idempotent.
func (h *Handler) Close() error {
	h.mu.Lock() // so that acquireBackend adds no request to h.wg after the cancellation
	h.cancel()
	h.mu.Unlock()
	h.faults.close()
	h.wg.Wait()
	return nil
}

// routes are the requests below api/.
var routes = map[string]struct {
	method string
	serve  func(*backend, http.ResponseWriter, *http.Request) error
}{
	"watch":   {http.MethodGet, (*backend).serveWatch},
	"tail":    {http.MethodPost, (*backend).serveTail},
	"search":  {http.MethodPost, (*backend).serveSearch}, // a cursor over many partitions does not fit into an address
	"record":  {http.MethodGet, (*backend).serveRecord},
	"find":    {http.MethodGet, (*backend).serveFind},
	"produce": {http.MethodPost, (*backend).serveProduce},
	"redrive": {http.MethodPost, (*backend).serveRedrive},
	"queue":   {http.MethodPost, (*backend).serveQueue},
	"declare": {http.MethodPost, (*backend).serveDeclare},
	"create":  {http.MethodPost, (*backend).serveCreate},
	"setting": {http.MethodPost, (*backend).serveSetting},
	"reset":   {http.MethodPost, (*backend).serveReset},
	"mqtt":    {http.MethodPost, (*backend).serveDeleteMQTTSessions},
	"fault":   {http.MethodPost, (*backend).serveFault},
}

// ServeHTTP routes by the last two elements of the path, so any prefix may come before them, stripped or not.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w.Header())
	if err := h.route(w, r); err != nil {
		replyError(w, err)
	}
}

func (h *Handler) route(w http.ResponseWriter, r *http.Request) error {
	if err := checkLogin(w, r, &h.cfg); err != nil {
		return err
	}

	dir, name := path.Split(r.URL.Path)
	switch {
	case name == "":
		return servePage(w, r)
	case path.Base(dir) == "assets":
		return serveAsset(w, r, name)
	case path.Base(dir) == "api":
		return h.serveAPI(w, r, name)
	}
	return errNotFound
}

func (h *Handler) serveAPI(w http.ResponseWriter, r *http.Request, name string) error {
	route, ok := routes[name]
	if !ok {
		return errNotFound
	}
	if err := checkMethod(w, r, route.method); err != nil {
		return err
	}

	if err := checkSameOrigin(r); err != nil {
		return err
	}
	be, err := h.acquireBackend()
	if err != nil {
		return err
	}
	defer h.releaseBackend(be)
	if err := h.writes.admit(r.Header.Get("Idempotency-Key")); err != nil {
		return err
	}

	// The request may outlast the server's WriteTimeout. Each write of the response sets a deadline of its own.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	defer context.AfterFunc(h.ctx, cancel)()
	return route.serve(be, w, r.WithContext(ctx))
}

//go:embed assets
var assets embed.FS

// contentTypes replaces package mime, whose results depend on the machine's tables.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
}

// servePage serves index.html. The page's relative links need a URL that ends in a slash, so servePage redirects any
// other URL. It looks at RequestURI, because http.StripPrefix may have changed the path.
func servePage(w http.ResponseWriter, r *http.Request) error {
	if asked, _, _ := strings.Cut(r.RequestURI, "?"); strings.HasPrefix(asked, "/") && !strings.HasSuffix(asked, "/") {
		w.Header().Set("Location", "./"+path.Base(asked)+"/")
		w.WriteHeader(http.StatusTemporaryRedirect)
		return nil
	}
	return serveAsset(w, r, "index.html")
}

func serveAsset(w http.ResponseWriter, r *http.Request, name string) error {
	if err := checkMethod(w, r, http.MethodGet, http.MethodHead); err != nil {
		return err
	}
	content, err := assets.ReadFile("assets/" + name)
	if err != nil {
		return errNotFound
	}
	w.Header().Set("Content-Type", contentTypes[path.Ext(name)])
	w.Header().Set("Cache-Control", "no-cache")
	w.Header().Set("Etag", fmt.Sprintf(`"%.12x"`, sha256.Sum256(content)))
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(content))
	return nil
}
