package callers

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/stores"
)

const (
	account = "123456789012"
	roleARN = "arn:aws:iam::" + account + ":role/pod"

	// A sidecar renews its first session with a quarter of this time left. All others outlast the run.
	firstLifetime = 20 * time.Second
	longLifetime  = 12 * time.Hour
)

// issuer stands for STS and the Pod Identity agent of one pod. Its sessions come from the store.
type issuer struct {
	*httptest.Server
	store *stores.Store
	token string
	// hasFirstSession is set once the pod's application has one.
	hasFirstSession atomic.Bool
}

// containerCredentials is the response of the agent and of the sidecar.
type containerCredentials struct {
	AccessKeyId, SecretAccessKey, Token, AccountId string
	Expiration                                     time.Time
}

func startIssuer(store *stores.Store) *issuer {
	i := &issuer{store: store, token: rand.Text()}
	i.Server = httptest.NewServer(i)
	return i
}

func (i *issuer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	action := r.PostFormValue("Action")
	answer := func(result string) {
		fmt.Fprintf(w, "<%[1]sResponse><%[1]sResult>%s</%[1]sResult></%[1]sResponse>", action, result)
	}
	if action == "GetCallerIdentity" {
		answer("<Arn>arn:aws:sts::" + account + ":assumed-role/pod/" + rand.Text() + "</Arn>")
		return
	}
	if r.Header.Get("Authorization") != i.token && r.PostFormValue("WebIdentityToken") != i.token {
		http.Error(w, "wrong token", http.StatusForbidden)
		return
	}
	lifetime := firstLifetime
	if i.hasFirstSession.Load() {
		lifetime = longLifetime
	}
	switch s, err := i.store.NewSession(stores.PodRole, lifetime); {
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	case r.Method == http.MethodGet:
		json.NewEncoder(w).Encode(containerCredentials{s.ID, s.Secret, s.Token, account, s.Expires.UTC()})
	default:
		answer(fmt.Sprintf("<Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey>"+
			"<SessionToken>%s</SessionToken><Expiration>%s</Expiration></Credentials>",
			s.ID, s.Secret, s.Token, s.Expires.UTC().Format(time.RFC3339)))
	}
}
