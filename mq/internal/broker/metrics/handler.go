package metrics

import (
	"bufio"
	"compress/gzip"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

const (
	// scrapeTimeout is how long a scrape waits for other brokers: well within Prometheus' usual 10 s.
	scrapeTimeout = 3 * time.Second
	// scrapesMax is the number of scrapes served concurrently; further ones wait.
	scrapesMax = 4
)

// Subject says whose metrics a handler serves.
type Subject int8

const (
	// OfBroker serves one broker. Only the controller adds the cluster's series.
	OfBroker Subject = iota
	// OfNode is OfBroker with a broker label.
	OfNode
	// OfCluster serves all brokers, with a broker label, and adds the cluster's series even without a controller.
	OfCluster
)

type handler struct {
	brokers     func() []Source
	subject     Subject
	scrapeSlots chan struct{}
}

// Handler serves the metrics of the running brokers.
func Handler(brokers func() []Source, subject Subject) http.Handler {
	return &handler{brokers, subject, make(chan struct{}, scrapesMax)}
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case h.scrapeSlots <- struct{}{}:
		defer func() { <-h.scrapeSlots }()
	case <-r.Context().Done():
		return
	}

	scope := r.URL.Query().Get("scope")
	running := slices.DeleteFunc(h.brokers(), func(b Source) bool { return b.Err() != nil })
	switch {
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "metrics are read by GET", http.StatusMethodNotAllowed)
		return
	case !slices.Contains([]string{"", "broker", "cluster"}, scope):
		http.Error(w, "scope is broker or cluster", http.StatusBadRequest)
		return
	case len(running) == 0:
		http.Error(w, "no broker runs", http.StatusServiceUnavailable)
		return
	}

	w.Header().Set("Content-Type", promtext.ContentType)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Vary", "Accept-Encoding")
	p := &page{w: bufio.NewWriterSize(w, 32<<10)}
	encodings := strings.Split(strings.ReplaceAll(r.Header.Get("Accept-Encoding"), " ", ""), ",")
	if slices.Contains(encodings, "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		packed, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // the level is valid
		defer packed.Close()
		p.w.Reset(packed)
	}
	defer p.w.Flush()
	if scope != "cluster" {
		p.brokers(running, h.subject != OfBroker)
	}

	// Only one broker exports the cluster's series, because dashboards either sum them over all targets or expect all
	// of them on one target.
	controller := slices.IndexFunc(running, func(b Source) bool { return b.Admin().Controls() })
	exportsCluster := controller >= 0 || h.subject == OfCluster
	if scope == "cluster" || (scope == "" && exportsCluster) {
		ctx, cancel := context.WithTimeout(r.Context(), scrapeTimeout)
		defer cancel()
		b := running[max(controller, 0)] // the controller, or else the first broker
		p.cluster(scrapeCluster(ctx, b.Dialer(), b.View().Image, b.Config().Listeners[0].Name))
	}
}
