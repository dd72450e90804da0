package callers

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sidecar.io/e2e/suites/s3-reads/sigv4"
	"sidecar.io/e2e/suites/s3-reads/stores"
	"sidecar.io/e2e/suites/s3-reads/testbed"
)

// reportTimeout is how long a refusal may take to appear in the sidecar's status.
const reportTimeout = 15 * time.Second

// Source says where a pod's identity comes from.
type Source string

const (
	KeyFiles       Source = "credentialsSecret"
	AWSCredentials Source = "awsCredentials"
	IRSA           Source = "irsa"
	PodIdentity    Source = "pod-identity"
)

var (
	sources = []Source{KeyFiles, AWSCredentials, IRSA, PodIdentity}
	// sessionPaths has the path on the admin port for the sources whose sessions the sidecar serves.
	sessionPaths = map[Source]string{AWSCredentials: "/aws/credentials", PodIdentity: "/aws/pod-identity"}
)

// pod is a sidecar with an identity, and what its application knows.
type pod struct {
	*testbed.Sidecar
	source Source
	issuer *issuer
	// tokenFile has what the application presents to get a session from the sidecar.
	tokenFile string
	// identities has the callers that differ between pods. It lacks Pod if the sidecar serves sessions.
	identities map[Caller]stores.Identity
	// longSession is set once the sidecar has served one, which an SDK would keep too.
	longSession atomic.Pointer[stores.Identity]

	statusMutex sync.Mutex
	// hasReported says that the status has shown a refusal since the sidecar started.
	hasReported bool
}

// addPod gives a sidecar what the injector would.
func (b *Bed) addPod(sidecar *testbed.Sidecar, source Source) error {
	p := &pod{Sidecar: sidecar, source: source, issuer: startIssuer(b.Store), tokenFile: b.fleet.Path(sidecar.Name + ".token")}
	b.pods[sidecar] = p
	randomKey := sigv4.Credentials{ID: rand.Text()[:20], Secret: rand.Text()}
	p.identities = map[Caller]stores.Identity{RandomKey: {Credentials: randomKey}}
	p.setKey("SIDECAR_S3_", randomKey)
	p.setKey("SIDECAR_APP_other_0_AWS_", b.identities[ContainerKey].Credentials)
	p.setKey("SIDECAR_APP_revoked_0_AWS_", b.identities[RevokedContainerKey].Credentials)
	p.Env = append(p.Env, "AWS_ENDPOINT_URL_STS="+p.issuer.URL)
	switch source {
	case KeyFiles:
		p.identities[Pod] = b.podKey
	case AWSCredentials:
		served := p.tokenFile + ".served"
		p.Config["awsCredentials"] = testbed.Fields{"roleArn": roleARN, "sts": p.issuer.URL, "tokenFile": p.tokenFile, "authorizationFile": served}
		p.tokenFile = served
	case IRSA:
		p.Env = append(p.Env, "AWS_ROLE_ARN="+roleARN, "AWS_WEB_IDENTITY_TOKEN_FILE="+p.tokenFile)
		p.identities[Pod] = b.identities[OwnSession]
	case PodIdentity:
		p.Env = append(p.Env, "AWS_CONTAINER_CREDENTIALS_FULL_URI="+p.issuer.URL, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE="+p.tokenFile)
	}
	return b.fleet.WriteFile(sidecar.Name+".token", []byte(p.issuer.token))
}

func (p *pod) setKey(prefix string, key sigv4.Credentials) {
	p.Env = append(p.Env, prefix+"ACCESS_KEY_ID="+key.ID, prefix+"SECRET_ACCESS_KEY="+key.Secret)
}

func (p *pod) servesSessions() bool { return sessionPaths[p.source] != "" }

// current returns what an SDK in the pod would sign with now.
func (p *pod) current() (stores.Identity, error) {
	if !p.servesSessions() {
		return p.identities[Pod], nil
	}
	if session := p.longSession.Load(); session != nil {
		return *session, nil
	}
	session, err := p.fetchSession()
	if time.Until(session.Expires) > firstLifetime {
		p.longSession.Store(&session)
	}
	return session, err
}

func (p *pod) fetchSession() (stores.Identity, error) {
	token, err := os.ReadFile(p.tokenFile)
	if err != nil {
		return stores.Identity{}, err
	}
	request, err := http.NewRequest(http.MethodGet, "http://"+p.Admin.Address+sessionPaths[p.source], nil)
	if err != nil {
		return stores.Identity{}, err
	}
	request.Header.Set("Authorization", string(token))
	response, err := stores.Send(request)
	if err != nil {
		return stores.Identity{}, err
	}
	var s containerCredentials
	if response.Status != http.StatusOK || json.Unmarshal(response.Body, &s) != nil {
		return stores.Identity{}, fmt.Errorf("sidecar %s serves no session from %s: %d %s", p.Name, p.source, response.Status, response.Body)
	}
	return stores.Identity{Credentials: sigv4.Credentials{ID: s.AccessKeyId, Secret: s.SecretAccessKey, Token: s.Token}, Expires: s.Expiration}, nil
}

// remember makes the current identity that of a caller. No case may be running.
func (p *pod) remember(caller Caller) (err error) {
	p.identities[caller], err = p.current()
	return err
}

func (p *pod) awaitRenewal() error {
	for p.servesSessions() {
		if session, err := p.current(); err != nil || session.ID != p.identities[FirstSession].ID {
			return err
		}
		if time.Since(p.identities[FirstSession].Expires) > expiryMargin {
			return fmt.Errorf("sidecar %s serves an expired session", p.Name)
		}
		time.Sleep(200 * time.Millisecond)
	}
	return nil
}

func (p *pod) awaitExpiry() {
	if p.servesSessions() {
		time.Sleep(time.Until(p.identities[FirstSession].Expires) + expiryMargin)
	}
}

// awaitReport waits until the pod's status has the problem that accompanies a refusal.
func (p *pod) awaitReport() error {
	p.statusMutex.Lock()
	defer p.statusMutex.Unlock()
	for deadline := time.Now().Add(reportTimeout); !p.hasReported; time.Sleep(200 * time.Millisecond) {
		// On a busy machine, the admin port may close a connection before it has read the request.
		status, err := p.Admin.Get(context.Background(), "/status")
		if p.hasReported = strings.Contains(status, "S3ClientConflict"); !p.hasReported && time.Now().After(deadline) {
			return errors.Join(fmt.Errorf("the status of %s has no S3ClientConflict", p.Name), err)
		}
	}
	return nil
}

// holds reports whether the sidecar can verify the caller's signatures.
func (p *pod) holds(caller Caller) bool {
	switch caller {
	case Pod, FirstSession, SessionBeforeRestart:
		return p.source != IRSA
	}
	return caller == RandomKey || caller == ContainerKey || caller == RevokedContainerKey
}
