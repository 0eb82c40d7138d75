package console

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// browserPatience bounds each wait for the browser.
const browserPatience = 2 * time.Minute

var slowLink = flag.Bool("slow-link", false, "give the browser a link of 2 Mbit/s with a latency of 300 ms")

// chromium is a headless browser with one tab, driven by the DevTools protocol over a pair of pipes.
type chromium struct {
	t          *testing.T // the running subtest
	to, from   *os.File
	messages   *bufio.Reader
	id         int
	session    string
	complaints []string // exceptions, breaches of the page's policy, and dialogs other than confirm
	questions  []string // the texts of confirm
	declines   bool     // the viewer answers confirm with Cancel
}

func startChromium(t *testing.T) *chromium {
	program, err := exec.LookPath("chromium")
	if err != nil || runtime.GOOS == "windows" {
		t.Skip("chromium is not installed: apt-get install chromium")
	}
	profile, err := os.MkdirTemp("", "chromium") // its helpers may write there for a moment after it has gone, which t.TempDir takes for a failure
	require.NoError(t, err)
	cmd := exec.Command(program, "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--disable-extensions", "--disable-dev-shm-usage", "--no-proxy-server",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--remote-debugging-pipe", "--no-startup-window", "--user-data-dir="+profile)
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox")
	}
	commands, to, err := os.Pipe()
	require.NoError(t, err)
	from, answers, err := os.Pipe()
	require.NoError(t, err)
	cmd.ExtraFiles = []*os.File{commands, answers}
	require.NoError(t, cmd.Start())
	_, _ = commands.Close(), answers.Close()
	t.Cleanup(func() {
		_, _ = to.Close(), from.Close() // it ends with its pipes
		defer time.AfterFunc(10*time.Second, func() { _ = cmd.Process.Kill() }).Stop()
		_, _ = cmd.Wait(), os.RemoveAll(profile)
	})
	c := &chromium{t: t, to: to, from: from, messages: bufio.NewReader(from)}
	c.openPage()
	return c
}

// openPage opens a window, to which all further calls go.
func (c *chromium) openPage() {
	c.session = ""
	tab := c.call("Target.createTarget", `{"url":"about:blank","newWindow":true}`).TargetID
	c.session = c.call("Target.attachToTarget", `{"targetId":%s,"flatten":true}`, tab).SessionID
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		c.call(domain+".enable", "{}")
	}
	c.call("Emulation.setFocusEmulationEnabled", `{"enabled":true}`)
	c.call("Emulation.setTimezoneOverride", `{"timezoneId":"Asia/Tokyo"}`)
	if *slowLink {
		c.call("Network.enable", "{}")
		c.call("Network.emulateNetworkConditions", `{"offline":false,"latency":300,"downloadThroughput":250000,"uploadThroughput":60000}`)
	}
}

// withJSON fills each %s with a value in JSON.
func withJSON(format string, values []any) string {
	var encoded []any
	for _, v := range values {
		b, _ := json.Marshal(v)
		encoded = append(encoded, b)
	}
	return fmt.Sprintf(format, encoded...)
}

func (c *chromium) send(method, params string) int {
	c.id++
	_, err := fmt.Fprintf(c.to, `{"id":%d,"sessionId":%q,"method":%q,"params":%s}`+"\x00", c.id, c.session, method, params)
	require.NoError(c.t, err)
	return c.id
}

type devToolsResult struct {
	TargetID, SessionID string
	Result              struct{ Value any }
	ExceptionDetails    any
	CurrentIndex        int
	Entries             []struct{ URL string }
}

func (c *chromium) call(method, params string, values ...any) devToolsResult {
	c.t.Helper()
	result, err := c.try(method, params, values...)
	require.NoError(c.t, err, method)
	return result
}

// try is call for a method that the browser may refuse.
func (c *chromium) try(method, params string, values ...any) (devToolsResult, error) {
	c.t.Helper()
	require.NoError(c.t, c.from.SetReadDeadline(time.Now().Add(2*browserPatience)))
	for id := c.send(method, withJSON(params, values)); ; {
		text, err := c.messages.ReadString(0)
		require.NoError(c.t, err, method)
		var m struct {
			ID     int
			Method string
			Params struct{ Message any }
			Result devToolsResult
			Error  any
		}
		require.NoError(c.t, json.Unmarshal([]byte(text[:len(text)-1]), &m))
		dialog := m.Method == "Page.javascriptDialogOpening"
		if dialog {
			c.questions = append(c.questions, fmt.Sprint(m.Params.Message))
			c.send("Page.handleJavaScriptDialog", fmt.Sprintf(`{"accept":%t}`, !c.declines))
		}
		if dialog && !strings.Contains(text, `"type":"confirm"`) || m.Method == "Runtime.exceptionThrown" || strings.Contains(text, `"source":"security"`) {
			c.complaints = append(c.complaints, text)
		}
		if m.ID == id && m.Error != nil {
			return m.Result, fmt.Errorf("%v", m.Error)
		}
		if m.ID == id {
			require.Nil(c.t, m.Result.ExceptionDetails, values)
			require.Empty(c.t, c.complaints)
			return m.Result, nil
		}
	}
}

// eval returns the value of an expression, in which all(selector, text) lists the elements that show a text.
func (c *chromium) eval(expression string, values ...any) any {
	c.t.Helper()
	const all = `const all = (selector, text = '') => [...document.querySelectorAll(selector)].filter(e => (e.innerText ?? '').includes(text));`
	return c.call("Runtime.evaluate", `{"expression":%s,"awaitPromise":true,"returnByValue":true}`, "{"+all+withJSON(expression, values)+"}").Result.Value
}

func (c *chromium) until(condition string, values ...any) {
	c.t.Helper()
	page := c.eval(`new Promise(resolve => {
		const end = Date.now() + %s;
		const look = () => (`+condition+`) ? resolve(null) : Date.now() > end ? resolve(document.body.innerText) : setTimeout(look, 25);
		look();
	})`, append([]any{browserPatience.Milliseconds()}, values...)...)
	require.Nil(c.t, page, "never true: %s", withJSON(condition, values))
}

// sees waits for an element that shows all the texts.
func (c *chromium) sees(selector string, texts ...string) {
	c.t.Helper()
	c.until(`all(%s).some(e => %s.every(text => e.innerText?.includes(text)))`, selector, append(texts, ""))
}

func (c *chromium) focus(selector, text string) {
	c.t.Helper()
	c.until(`all(%s, %s).some(e => { e.focus(); e.select?.(); return e === document.activeElement && e.ariaDisabled !== 'true' })`, selector, text)
}

func (c *chromium) press(key string) {
	c.t.Helper()
	code, text := 0, key
	switch key {
	case "Enter":
		code, text = 13, "\r"
	case "Tab":
		code, text = 9, ""
	}
	c.call("Input.dispatchKeyEvent", `{"type":"keyDown","key":%s,"windowsVirtualKeyCode":%s,"text":%s}`, key, code, text)
	c.call("Input.dispatchKeyEvent", `{"type":"keyUp","key":%s,"windowsVirtualKeyCode":%s}`, key, code)
}

// use works a link or a button by the keyboard.
func (c *chromium) use(selector, text string) {
	c.t.Helper()
	c.focus(selector, text)
	c.press("Enter")
}

func (c *chromium) write(text string) { c.call("Input.insertText", `{"text":%s}`, text) }

func (c *chromium) fill(selector, text string) {
	c.t.Helper()
	c.focus(selector, "")
	c.write(text)
}

func (c *chromium) resize(width int) {
	c.call("Emulation.setDeviceMetricsOverride", `{"width":%s,"height":800,"deviceScaleFactor":1,"mobile":false}`, width)
}

// address returns what a copy of the address bar has.
func (c *chromium) address() string {
	history := c.call("Page.getNavigationHistory", "{}")
	return history.Entries[history.CurrentIndex].URL
}

// open loads an address with a login, and waits until the page has loaded itself again without that.
func (c *chromium) open(url string) {
	c.t.Helper()
	c.call("Page.navigate", `{"url":%s}`, url)
	for end := time.Now().Add(browserPatience); ; {
		const look = `new Promise(requestAnimationFrame).then(() => document.querySelector('nav a') !== null)`
		shown, err := c.try("Runtime.evaluate", `{"expression":%s,"awaitPromise":true}`, look)
		if err == nil && shown.Result.Value == true { // a navigation makes a call fail
			return
		}
		require.True(c.t, time.Now().Before(end), "the page does not load")
	}
}

// run runs a subtest on a page that is loaded anew.
func (c *chromium) run(t *testing.T, name, url string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		c.t, c.complaints = t, nil
		c.questions, c.declines = nil, false
		c.resize(1280)
		c.open(fmt.Sprint(url, "?", c.id))
		test(t)
	})
}
