//go:build unix

package main

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

var busFlag = flag.String("bus", "mem:", "the address on which TestShop runs")

// The tests start their own binary as the shop.
func TestMain(m *testing.M) {
	if os.Getenv("SHOP_TEST_CHILD") != "" {
		main()
		return
	}
	m.Run()
}

var (
	listeningLine = regexp.MustCompile(`listening on (\S+)\n`)
	mailLine      = regexp.MustCompile(`mail for order "(\S+)": "tea" costs 250 cents`)
)

type process struct {
	*exec.Cmd
	output testlog.Buffer
	url    string
}

func spawnShop(t *testing.T, bus string) *process {
	p := &process{Cmd: exec.CommandContext(t.Context(), os.Args[0])}
	p.Env = append(os.Environ(), "SHOP_TEST_CHILD=1", "BUS="+bus, "LISTEN=127.0.0.1:0")
	p.Stdout, p.Stderr = &p.output, os.Stderr
	require.NoError(t, p.Start())
	return p
}

// startShop returns a shop that serves, and sells tea.
func startShop(t *testing.T, bus string) *process {
	p := spawnShop(t, bus)
	testwait.Until(t, "the shop listens", func() bool { return listeningLine.MatchString(p.output.String()) })
	p.url = "http://" + listeningLine.FindStringSubmatch(p.output.String())[1]
	require.Equal(t, http.StatusOK, p.request("PUT", "/prices/tea", "250"))
	return p
}

// request returns the response's status, or 0 if there is no response.
func (p *process) request(method, path, body string) int {
	request, _ := http.NewRequest(method, p.url+path, strings.NewReader(body))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	return response.StatusCode
}

func (p *process) order(id, item string) int {
	return p.request("POST", "/orders", fmt.Sprintf(`{"id": %q, "item": %q}`, id, item))
}

func (p *process) mailed() (ids []string) {
	for _, match := range mailLine.FindAllStringSubmatch(p.output.String(), -1) {
		ids = append(ids, match[1])
	}
	return ids
}

func (p *process) terminate(t *testing.T) {
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	require.NoError(t, p.Wait())
}

func TestShop(t *testing.T) {
	for _, id := range []string{"first", "second"} {
		p := startShop(t, *busFlag)
		testwait.Until(t, "the probe passes", func() bool { return p.request("GET", "/serving", "") == http.StatusOK })
		require.Equal(t, http.StatusBadRequest, p.order("", "tea"))
		require.Equal(t, http.StatusNotFound, p.order(id, "cake"))
		require.Equal(t, http.StatusOK, p.order(id, "tea"))
		testwait.Until(t, "the order is mailed", func() bool { return slices.Contains(p.mailed(), id) })
		p.terminate(t)
		require.Equal(t, []string{id}, p.mailed())
	}
}

// Each seed is one life of the shop on the same directory. A signal ends it at a random moment, under load.
func TestKillsAndStops(t *testing.T) {
	bus := "file:" + t.TempDir()
	var accepted []string
	mails := map[string]int{}
	sinceKill := map[string]bool{} // the orders that no kill has followed
	countMails := func(p *process) {
		for _, id := range p.mailed() {
			mails[id]++
			require.False(t, sinceKill[id] && mails[id] > 1, "order %s is mailed again without a kill", id)
		}
	}

	for _, seed := range sim.Seeds(t, "1-8", "1-8") {
		random := rand.New(rand.NewPCG(seed, 0))
		signal := []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM}[random.IntN(2)]
		if seed%4 == 1 { // another kill falls into the start, or into the recovery from the last one
			starting := spawnShop(t, bus)
			time.AfterFunc(time.Duration(random.Int64N(int64(150*time.Millisecond))), func() { _ = starting.Process.Kill() })
			require.ErrorContains(t, starting.Wait(), "killed")
			countMails(starting)
			clear(sinceKill)
		}

		p := startShop(t, bus)
		time.AfterFunc(time.Duration(random.Int64N(int64(300*time.Millisecond))), func() { _ = p.Process.Signal(signal) })
		for i := range 1000 {
			id := fmt.Sprint(seed, "-", i)
			sinceKill[id] = true
			if p.order(id, "tea") != http.StatusOK {
				break
			}
			accepted = append(accepted, id)
		}

		err := p.Wait()
		countMails(p)
		if signal == syscall.SIGKILL {
			clear(sinceKill)
		} else {
			require.NoError(t, err, "seed %d", seed)
		}
	}

	require.NotEmpty(t, accepted)
	missing := map[string]bool{}
	for _, id := range accepted {
		if mails[id] == 0 {
			missing[id] = true
		}
	}
	t.Logf("%d orders were accepted, of which %d still wait for their mail", len(accepted), len(missing))
	p := startShop(t, bus)
	testwait.Until(t, "every accepted order is mailed", func() bool {
		for _, id := range p.mailed() {
			delete(missing, id)
		}
		return len(missing) == 0
	})
	p.terminate(t)
	countMails(p)
}
