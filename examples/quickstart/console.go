package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/term"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
)

// showConsole runs a shop on a cluster, and a console with all its buttons, until ctx ends.
func showConsole(ctx context.Context, data string, port int, stdout io.Writer) error {
	listener, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return err
	}
	defer listener.Close()
	soonBack := map[string]string{"leader.imbalance.check.interval.seconds": "5"} // a restarted broker gets its partitions while the viewer looks
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{DataDir: data, Broker: mq.Config{Properties: soonBack}})
	if err != nil {
		return err
	}
	defer cluster.Close()
	business, err := openShop(ctx, cluster)
	if err != nil {
		return err
	}
	password := rand.Text()
	page, err := console.New(console.Config{Cluster: cluster, Password: password, AllowWrites: true, AllowFaults: true})
	if err != nil {
		return err
	}
	url := fmt.Sprintf("http://vivarium:%s@%s/", password, listener.Addr())
	entrance := "/" + rand.Text() // for the browser's command line, which all users of the machine can read
	mux := http.NewServeMux()
	mux.Handle("/", page)
	mux.Handle(entrance, redirectOnce(url))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	running, ctx := errgroup.WithContext(ctx)
	running.Go(func() error { return server.Serve(listener) })
	running.Go(func() error { business.run(ctx); return nil })

	fmt.Fprintf(stdout, "The console is at %s\nKill a broker there, and watch the cluster heal. Ctrl-C stops.\n", url)
	if f, ok := stdout.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		openBrowser("http://" + listener.Addr().String() + entrance)
	}
	<-ctx.Done()
	return errors.Join(server.Close(), page.Close(), cluster.Close(), running.Wait())
}

// redirectOnce sends only its first visitor to url.
func redirectOnce(url string) http.HandlerFunc {
	var used atomic.Bool
	return func(w http.ResponseWriter, r *http.Request) {
		if used.Swap(true) {
			http.Error(w, "open the address that the program has printed", http.StatusGone)
			return
		}
		http.Redirect(w, r, url, http.StatusSeeOther)
	}
}

// openBrowser tries to open a browser. A failure is harmless, because the address has been printed.
func openBrowser(url string) {
	opener := "xdg-open"
	switch {
	case runtime.GOOS == "darwin":
		opener = "open"
	case runtime.GOOS == "windows":
		opener = "explorer"
	case os.Getenv("DISPLAY")+os.Getenv("WAYLAND_DISPLAY") == "":
		return
	}
	if cmd := exec.Command(opener, url); cmd.Start() == nil {
		_ = cmd.Process.Release()
	}
}
