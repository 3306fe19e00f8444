// Does towards etcd what the nodes of many Patroni clusters do, but needs much less of the processor than Python.
//
// Requests, timeouts and retries are those of Patroni 4.1 (patroni/dcs/etcd.py, etcd3.py and ha.py). The argument and the
// output are those of patroni_nodes.py, which runs Patroni's own code. PostgreSQL always runs, and changes its role at once.
package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	nodesPerCluster    = 3
	dnsCacheTime       = 600 * time.Second // DnsCachingResolver's cache_time
	memberListCacheTTL = 300 * time.Second // the cache_ttl of the client, which applies without use_proxies
)

type settings struct {
	Hosts                                 []string
	Srv                                   string
	UseProxies                            bool `json:"use_proxies"`
	CACert, Cert, Key, Username, Password string
}

type load struct {
	Dynamic struct {
		TTL          int     `json:"ttl"`
		LoopWait     float64 `json:"loop_wait"`
		RetryTimeout float64 `json:"retry_timeout"`
		Failsafe     bool    `json:"failsafe_mode"`
	}
	Etcd3    map[string]settings
	Clusters map[string]float64 // in seconds after a multiple of the interval, when the loop of the first node begins
}

var interval, retryTimeout time.Duration

func seconds(number float64) time.Duration { return time.Duration(number * float64(time.Second)) }

func encoded(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

// ---- etcd ----

type keyValue struct{ Key, Value string }

type answer struct {
	Header struct {
		Revision string
		RaftTerm int `json:"raft_term,string"`
	}
	ID, Token string
	Kvs       []keyValue
	Members   []struct{ ClientURLs []string }
	Succeeded bool
	Responses []struct {
		Txn struct{ Succeeded bool } `json:"response_txn"`
	}
	Events []struct {
		Type string
		Kv   keyValue
	}
	TTL       string
	Result    *answer         // of a stream
	Error     json.RawMessage // a text, or an object in a stream
	Message   string
	Code      int
	InnerCode int `json:"grpc_code"` // in a stream of etcd 3.5
}

// An error that etcd has answered. The others mean that the member cannot be reached.
type refusal struct {
	code    int
	message string
}

func (r refusal) Error() string { return fmt.Sprintf("%s (%d)", r.message, r.code) }

const (
	deadlineExceeded, permissionDenied, failedPrecondition, unavailable, unauthenticated = 4, 7, 9, 14, 16
)

type cachedAddresses struct {
	addresses  []net.IP
	resolvedAt time.Time
}

// One node's connections to etcd.
type client struct {
	settings
	http        *http.Client
	mutex       sync.Mutex
	machines    []string // the hosts to which requests can go: Patroni's _machines_cache
	preferred   string   // the host that is asked first: the last one that has answered
	refreshedAt time.Time
	mustReload  bool // whether the next request must first read the hosts from the settings again
	term        int
	token       string
	dnsCache    map[string]cachedAddresses
	unwatch     func()
}

func newClient(etcd settings) *client {
	c := &client{settings: etcd, dnsCache: map[string]cachedAddresses{}, mustReload: true, unwatch: func() {}}
	c.http = &http.Client{Transport: &http.Transport{DialTLSContext: c.dial}}
	return c
}

var credentials struct {
	sync.Mutex
	changed time.Time
	config  *tls.Config
}

// The certificates on the disk, which change with the certificate authority.
func (c *client) tls(host string) (*tls.Config, error) {
	credentials.Lock()
	defer credentials.Unlock()
	file, err := os.Stat(c.CACert)
	if err != nil {
		return nil, err
	}
	if !file.ModTime().Equal(credentials.changed) {
		authority, _ := os.ReadFile(c.CACert)
		pair, err := tls.LoadX509KeyPair(c.Cert, c.Key)
		if err != nil {
			return nil, err
		}
		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM(authority)
		credentials.config = &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{pair}}
		credentials.changed = file.ModTime()
	}
	config := credentials.config.Clone()
	config.ServerName = host
	return config, nil
}

// Returns the addresses of a name, as DnsCachingResolver does. If the lookup fails, expired addresses stay in use.
func (c *client) resolve(ctx context.Context, name string) ([]net.IP, error) {
	c.mutex.Lock()
	cached := c.dnsCache[name]
	c.mutex.Unlock()
	if time.Since(cached.resolvedAt) <= dnsCacheTime {
		return cached.addresses, nil
	}
	// A shared resolver would merge concurrent lookups, and so send many nodes to the same address.
	addresses, err := new(net.Resolver).LookupIP(ctx, "ip4", name)
	if err != nil {
		if cached.addresses != nil {
			return cached.addresses, nil
		}
		return nil, err
	}
	c.mutex.Lock()
	c.dnsCache[name] = cachedAddresses{addresses, time.Now()}
	c.mutex.Unlock()
	return addresses, nil
}

// Connects to the first address of a host that accepts the connection.
func (c *client) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(address)
	config, err := c.tls(host)
	if err != nil {
		return nil, err
	}
	addresses, err := c.resolve(ctx, host)
	dialer := net.Dialer{Timeout: max(time.Second, retryTimeout/time.Duration(2*max(1, len(c.listMachines()))))}
	for _, ip := range addresses {
		var plain net.Conn
		if plain, err = dialer.DialContext(ctx, network, net.JoinHostPort(ip.String(), port)); err == nil {
			secure := tls.Client(plain, config)
			if err = secure.HandshakeContext(ctx); err != nil {
				plain.Close()
				return nil, err
			}
			return secure, nil
		}
	}
	return nil, err
}

// Ask this host first from now on. The watch moves there, too.
func (c *client) prefer(host string) {
	c.mutex.Lock()
	c.preferred = host
	unwatch := c.unwatch
	c.mutex.Unlock()
	unwatch()
}

// Returns the hosts in the order in which Patroni tries them: the preferred host, and then the list from its start.
func (c *client) listMachines() []string {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	position := slices.Index(c.machines, c.preferred)
	if position < 0 {
		return c.machines
	}
	return slices.Concat([]string{c.preferred}, c.machines[:position], c.machines[position+1:])
}

func shuffle(hosts []string) []string {
	rand.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	return hosts
}

// Returns the hosts of the SRV records, or else those of the settings.
func (c *client) listConfiguredHosts() (hosts []string) {
	if c.Srv == "" {
		return c.Hosts
	}
	_, records, _ := new(net.Resolver).LookupSRV(context.Background(), "etcd-client-ssl", "tcp", c.Srv)
	for _, record := range records {
		hosts = append(hosts, net.JoinHostPort(strings.TrimSuffix(record.Target, "."), fmt.Sprint(record.Port)))
	}
	return hosts
}

// Returns the hosts of all members, including learners, from the first of these hosts that answers.
func (c *client) discoverMembers(hosts []string) (members []string) {
	timeout := max(time.Second, retryTimeout/time.Duration(max(1, len(hosts))))
	for _, host := range hosts {
		read, err := c.post(host, "/cluster/member/list", struct{}{}, timeout)
		if needsLogin(err) {
			if read, err = c.post(host, "/auth/authenticate", c.loginFields(), timeout); err == nil {
				c.setToken(read.Token)
				read, err = c.post(host, "/cluster/member/list", struct{}{}, timeout)
			}
		}
		if err != nil {
			c.http.CloseIdleConnections()
			continue
		}
		for _, member := range read.Members {
			for _, url := range member.ClientURLs {
				members = append(members, strings.TrimPrefix(url, "https://"))
			}
		}
		break
	}
	return shuffle(members)
}

// Updates the hosts as _refresh_machines_cache does, and returns whether any were found.
func (c *client) refreshMachines(extraHosts []string) bool {
	var machines []string
	if c.UseProxies {
		machines = c.listConfiguredHosts()
	} else {
		known := slices.Concat(extraHosts, c.listMachines())
		slices.Sort(known)
		machines = c.discoverMembers(shuffle(slices.Compact(known)))
	}
	if len(machines) == 0 {
		return false
	}
	c.mutex.Lock()
	c.machines, c.refreshedAt = machines, time.Now()
	keepsPreferred := slices.Contains(machines, c.preferred)
	c.mutex.Unlock()
	if !keepsPreferred {
		c.prefer(machines[0])
	}
	return true
}

// Starts again from the settings and forgets all DNS lookups, as _load_machines_cache does after all hosts have failed.
func (c *client) reloadMachines() bool {
	c.mutex.Lock()
	clear(c.dnsCache)
	c.mutex.Unlock()
	found := c.refreshMachines(c.listConfiguredHosts())
	c.mutex.Lock()
	c.mustReload = !found
	c.mutex.Unlock()
	return found
}

func (c *client) open(ctx context.Context, host, path string, fields any) (*http.Response, error) {
	body, _ := json.Marshal(fields)
	request, err := http.NewRequestWithContext(ctx, "POST", "https://"+host+"/v3"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	c.mutex.Lock()
	if c.token != "" && path != "/auth/authenticate" {
		request.Header.Set("Authorization", c.token)
	}
	c.mutex.Unlock()
	return c.http.Do(request)
}

func (c *client) read(decoder *json.Decoder) (*answer, error) {
	read := &answer{}
	if err := decoder.Decode(read); err != nil {
		return nil, err
	}
	if read.Result != nil {
		read = read.Result
	}
	if len(read.Error) > 0 || read.Code != 0 {
		json.Unmarshal(read.Error, read) // in a stream, the code and the message are inside
		read.Code = max(read.Code, read.InnerCode)
		if read.Code == unavailable || read.Message == "not a primary lessor" {
			return nil, errors.New(read.Message)
		}
		return nil, refusal{read.Code, read.Message}
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if read.Header.RaftTerm < c.term {
		return nil, errors.New("this member is behind")
	}
	c.term = read.Header.RaftTerm
	return read, nil
}

func (c *client) post(host, path string, fields any, timeout time.Duration) (*answer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	response, err := c.open(ctx, host, path, fields)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return c.read(json.NewDecoder(response.Body))
}

// One request. If a host does not answer, it goes to the next one. Without a retry, only the next request does.
func (c *client) request(path string, fields any, deadline time.Time, retry bool) (*answer, error) {
	c.mutex.Lock()
	mustReload, isStale := c.mustReload, !c.UseProxies && time.Since(c.refreshedAt) > memberListCacheTTL
	c.mutex.Unlock()
	if mustReload {
		if !c.reloadMachines() {
			return nil, errors.New("no member answers")
		}
	} else if isStale {
		c.refreshMachines(nil)
	}
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, time.Second) {
		machines := c.listMachines()
		tries := max(0, min(len(machines), int(time.Until(deadline)/time.Second)))
		timeout := time.Until(deadline) / time.Duration(max(1, tries))
		err := context.DeadlineExceeded
		for try, host := range machines[:tries] {
			var read *answer
			read, err = c.post(host, path, fields, timeout)
			if err == nil || errors.As(err, &refusal{}) {
				if try > 0 {
					c.prefer(host)
					c.refreshMachines(nil)
				}
				return read, err
			}
			c.http.CloseIdleConnections()
			if !retry {
				c.prefer(machines[min(1, len(machines)-1)])
				return nil, err
			}
		}
		c.reloadMachines()
		pause := delay + time.Duration(rand.Intn(80))*10*time.Millisecond
		if time.Until(deadline)-pause < time.Second {
			c.mutex.Lock()
			c.mustReload = true
			c.mutex.Unlock()
			c.prefer(c.listMachines()[0])
			return nil, fmt.Errorf("no member answers: %w", err)
		}
		time.Sleep(pause)
	}
}

// Returns whether etcd has refused a request because its token is missing or invalid.
func needsLogin(err error) bool {
	var refused refusal
	return errors.As(err, &refused) && (refused.code == unauthenticated || refused.code == permissionDenied ||
		strings.Contains(refused.message, "user name is empty") || strings.Contains(refused.message, "auth store"))
}

func (c *client) loginFields() map[string]string {
	return map[string]string{"name": c.Username, "password": c.Password}
}

func (c *client) setToken(token string) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.token = token
}

// A request, after a login if etcd asks for one.
func (c *client) call(path string, fields any, retry bool) (*answer, error) {
	deadline := time.Now().Add(retryTimeout)
	for delay := 100 * time.Millisecond; ; {
		read, err := c.request(path, fields, deadline, retry)
		var refused refusal
		if !errors.As(err, &refused) || time.Until(deadline) < time.Second {
			return read, err
		}
		switch {
		case needsLogin(err):
			authenticated, err := c.request("/auth/authenticate", c.loginFields(), deadline, retry)
			if err != nil {
				return nil, err
			}
			c.setToken(authenticated.Token)
		case retry && (refused.code == deadlineExceeded || refused.code == failedPrecondition):
			time.Sleep(delay + time.Duration(rand.Intn(80))*10*time.Millisecond)
			delay = min(2*delay, time.Second)
		default:
			return nil, err
		}
	}
}

// ---- Patroni ----

type cluster struct {
	name    string
	primary atomic.Pointer[node] // nil if no node runs as the primary
	wal     atomic.Int64
}

type node struct {
	*client
	*cluster
	name, lease string
	late        time.Duration
	cache       sync.Mutex
	leader      string        // who holds the lock
	ready       chan struct{} // closed while the cache is complete
	wake        chan struct{} // something has changed that the loop must know
}

func (n *node) key(name string) string { return encoded("/service/" + n.cluster.name + "/" + name) }

func (n *node) report(what string, values map[string]any) {
	record := map[string]any{
		"at": float64(time.Now().UnixMicro()) / 1e6, "cluster": n.cluster.name, "node": n.name, "what": what,
	}
	for name, value := range values {
		record[name] = value
	}
	line, _ := json.Marshal(record)
	os.Stdout.Write(append(line, '\n'))
}

// Keep the cache complete, for ever.
func (n *node) follow() {
	for {
		prefix := n.key("")
		end := encoded("/service/" + n.cluster.name + "0")
		read, err := n.call("/kv/range", map[string]string{"key": prefix, "range_end": end}, true)
		if err != nil {
			time.Sleep(time.Second)
			continue
		}
		n.cache.Lock()
		n.leader = ""
		for _, pair := range read.Kvs {
			if pair.Key == n.key("leader") {
				n.leader = pair.Value
			}
		}
		n.cache.Unlock()
		close(n.ready)
		n.watch(prefix, end, read.Header.Revision)
		n.cache.Lock()
		n.ready = make(chan struct{})
		n.cache.Unlock()
	}
}

func (n *node) watch(prefix, end, revision string) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	n.mutex.Lock()
	n.unwatch = cancel
	host := n.preferred
	n.mutex.Unlock()
	create := map[string]any{"key": prefix, "range_end": end, "start_revision": revision}
	response, err := n.open(ctx, host, "/watch", map[string]any{"create_request": create})
	if err != nil {
		return
	}
	defer response.Body.Close()
	for decoder := json.NewDecoder(response.Body); ; {
		read, err := n.read(decoder)
		if err != nil {
			return
		}
		for _, event := range read.Events {
			n.learn(event.Kv, event.Type == "DELETE")
		}
	}
}

func (n *node) learn(pair keyValue, deleted bool) {
	n.cache.Lock()
	defer n.cache.Unlock()
	changed := false
	if pair.Key == n.key("leader") {
		before := n.leader
		if n.leader = pair.Value; deleted {
			n.leader = ""
		}
		changed = before != n.leader
	}
	if changed || pair.Key == n.key("status") && n.leader != encoded(n.name) {
		select {
		case n.wake <- struct{}{}:
		default:
		}
	}
}

// Who holds the lock, as soon as the cache is complete.
func (n *node) holder() (string, error) {
	n.cache.Lock()
	ready := n.ready
	n.cache.Unlock()
	select {
	case <-ready:
		n.cache.Lock()
		defer n.cache.Unlock()
		return n.leader, nil
	case <-time.After(retryTimeout):
		return "", errors.New("the cache is not complete")
	}
}

// Renew the lease, or get a new one.
func (n *node) refresh(ttl int) error {
	if n.lease != "" {
		read, err := n.call("/lease/keepalive", map[string]string{"ID": n.lease}, true)
		if err != nil {
			return err
		}
		if read.TTL != "" && read.TTL != "0" {
			return nil
		}
	}
	read, err := n.call("/lease/grant", map[string]int{"TTL": ttl}, true)
	if err == nil {
		n.lease = read.ID
	}
	return err
}

// Take the lock if this node has it already, or nobody.
func (n *node) lock() (bool, error) {
	put := map[string]any{"request_put": map[string]string{"key": n.key("leader"), "value": encoded(n.name), "lease": n.lease}}
	own := map[string]string{"key": n.key("leader"), "target": "VALUE", "value": encoded(n.name)}
	nobody := map[string]string{"key": n.key("leader"), "target": "CREATE", "create_revision": "0"}
	create := map[string]any{"request_txn": map[string]any{"compare": []any{nobody}, "success": []any{put}}}
	read, err := n.call("/kv/txn", map[string]any{"compare": []any{own}, "success": []any{put}, "failure": []any{create}}, true)
	return err == nil && (read.Succeeded || len(read.Responses) > 0 && read.Responses[0].Txn.Succeeded), err
}

func (n *node) put(name, value, lease string) {
	n.call("/kv/put", map[string]string{"key": n.key(name), "value": encoded(value), "lease": lease}, false)
}

// Renew the lease, and take the lock again if that needs a new one. Returns whether this node has the lock.
func (n *node) renew(holder string, ttl int) (bool, error) {
	begun, lease := time.Now(), n.lease
	held, err := false, n.refresh(ttl)
	if err == nil {
		if held = holder == encoded(n.name) && n.lease == lease; !held {
			held, err = n.lock()
		}
	}
	what := map[bool]string{true: "renewed", false: "refused"}[held]
	n.report(what, map[string]any{"seconds": time.Since(begun).Seconds(), "late": n.late.Seconds()})
	if held && (holder == "" || n.lease != lease) {
		n.report("regained", nil)
	}
	return held, err
}

func (n *node) cycle(l *load) {
	holder, err := n.holder()
	if n.primary.Load() == n {
		held := false
		if err == nil {
			held, err = n.renew(holder, l.Dynamic.TTL)
		}
		if held {
			n.put("status", fmt.Sprint(n.wal.Add(1)), "0")
		} else if err == nil || !l.Dynamic.Failsafe {
			n.report("demoted", map[string]any{"reason": fmt.Sprint(err)})
			n.primary.Store(nil)
		}
	} else if err == nil {
		err = n.refresh(l.Dynamic.TTL)
		if err == nil && holder == "" && n.primary.Load() == nil {
			if taken, _ := n.lock(); taken {
				n.primary.Store(n)
				n.report("promoted", nil)
			}
		}
	}
	if err == nil {
		n.put("members/"+n.name, fmt.Sprint(n.wal.Load()), n.lease)
	}
}

func (n *node) run(l *load, begin time.Duration) {
	due := time.Now().Truncate(interval).Add(interval + begin)
	for {
		select {
		case <-n.wake:
			due = time.Now()
		case <-time.After(time.Until(due)):
		}
		n.late = max(0, time.Since(due))
		n.cycle(l)
		if due = due.Add(interval); due.Before(time.Now()) {
			due = time.Now()
		}
	}
}

func main() {
	text, err := os.ReadFile(os.Args[1])
	l := &load{}
	if err == nil {
		err = json.Unmarshal(text, l)
	}
	if err != nil {
		panic(err)
	}
	interval, retryTimeout = seconds(l.Dynamic.LoopWait), seconds(l.Dynamic.RetryTimeout)
	for name, offset := range l.Clusters {
		c := &cluster{name: name}
		for number := range nodesPerCluster {
			n := &node{client: newClient(l.Etcd3[name]), cluster: c, name: fmt.Sprintf("%s-%d", name, number)}
			n.ready, n.wake = make(chan struct{}), make(chan struct{}, 1)
			if number == 0 {
				c.primary.Store(n)
			}
			go n.follow()
			go n.run(l, seconds(offset)+interval*time.Duration(number)/nodesPerCluster)
		}
	}
	select {}
}
