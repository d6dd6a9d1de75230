'use strict';
// The page has three data sources. The cluster status and the plot points come from the stream /events. Sessions and pools
// come from /clients, which needs the operator token. Data is never parsed as HTML: it only becomes text nodes and attributes.

let streamed = null;  // the latest `state` event; see type pageState in page.go
let state = null;     // same as streamed, but with the full texts if an operator is signed in
let points = [];      // plot points; see type point in load.go
let clients = null;   // sessions, pools and full texts; null until an operator signs in
let heard = 0;        // time of the last stream event, in ms on the browser's clock
let ahead = 0;        // offset of the member's clock from the browser's, in ms
let old = false;      // true if the stream has stopped, so the data may be stale

// cluster is the name in the path /clusters/NAME/. It is undefined if the configuration has no clusters section.
const cluster = /\/clusters\/([\w.-]+)\/$/.exec(location.pathname)?.[1];
const home = cluster ? `/clusters/${cluster}/` : '/';

const $ = selector => document.querySelector(selector);
const SVG = 'http://www.w3.org/2000/svg';

// ---- Elements ----

// node creates a text node from a string, or an element from ['tag.class', {attributes}, ...children]. ['#x'] creates the icon x.
function node(part) {
  if (!Array.isArray(part)) return document.createTextNode(part);
  const [name, ...rest] = part;
  if (name[0] === '#') {
    const sign = svg('svg', {class: 'i ' + (rest[0] || ''), 'aria-hidden': true});
    sign.append(svg('use', {href: name}));
    return sign;
  }
  const [tag, ...classes] = name.split('.');
  const e = document.createElement(tag || 'span');
  if (classes.length) e.className = classes.join(' ');
  for (const r of rest) {
    if (r == null || r === false) continue;
    if (r.constructor === Object) for (const a in r) e.setAttribute(a, r[a]);
    else e.append(node(r));
  }
  return e;
}

function svg(tag, attributes) {
  const e = document.createElementNS(SVG, tag);
  for (const a in attributes) e.setAttribute(a, attributes[a]);
  return e;
}

// put replaces an element's children only if they have changed. This avoids flicker and repeated screen reader announcements.
const content = new WeakMap();
function put(e, ...parts) {
  const key = JSON.stringify(parts);
  if (content.get(e) === key) return;
  content.set(e, key);
  e.replaceChildren(...parts.filter(p => p != null && p !== false).map(node));
}

// ---- Formatting ----

const now = () => (Date.now() + ahead) / 1000;
const seconds = time => Date.parse(time) / 1000; // converts a JSON timestamp to Unix seconds
const iso = t => new Date(t * 1000).toISOString();
const clock = t => iso(t).slice(11, 19);
const when = t => now() - t < 72000 && iso(t).slice(0, 10) === iso(now()).slice(0, 10) ? clock(t) : iso(t).slice(5, 16).replace('T', ' ');
// basisOf says on what a promise of a failover rests.
const basisOf = c => `no ${c.answer === 'yes' ? '' : 'other '}known obstacle, checked ${when(seconds(c.checked))}; ` +
  (c.last_success ? 'a change of the primary last succeeded ' + iso(seconds(c.last_success)).slice(0, 16).replace('T', ' ') : 'no successful change of the primary is on record');
const two = n => String(Math.floor(n)).padStart(2, '0');
function span(s) {
  s = Math.max(0, s);
  if (s < 60) return Math.floor(s) + ' s';
  if (s < 3600) return Math.floor(s / 60) + ' min ' + two(s % 60) + ' s';
  if (s < 86400) return Math.floor(s / 3600) + ' h ' + two(s / 60 % 60) + ' min';
  return Math.floor(s / 86400) + ' d ' + Math.floor(s / 3600 % 24) + ' h';
}
const number = n => (n < 10 && n % 1 ? n.toFixed(1) : Math.round(n).toString()).replace(/\B(?=(\d{3})+$)/g, '\u202f');
const brief = s => s < 1 ? (s * 1000).toFixed(s < .1 ? 1 : 0) + ' ms' : s.toFixed(1) + ' s';
const size = b => b < 1e3 ? b + ' B' : b < 1e6 ? (b / 1e3).toFixed(0) + ' kB' : (b / 1e6).toFixed(1) + ' MB';
const list = (all, word = 'and') => all.length < 2 ? all.join('') : all.slice(0, -1).join(', ') + ' ' + word + ' ' + all.at(-1);
const sentence = text => text.charAt(0).toUpperCase() + text.slice(1) + (/[.!?]$/.test(text) ? '' : '.');

const host = address => address.replace(/:\d+$/, '');
const pageOf = member => `${location.protocol}//${host(member.address)}${location.port && ':' + location.port}${home}`;

// ---- Interpreting the status ----

const members = () => state.status.watchdog.members || [];
const primary = () => state.status.nodes.find(n => n.role === 'primary');
const holders = () => members().filter(m => m.vip.length && m.state !== 'lost');
const STEPS = {checkpoint: 0, drain: 0, barrier: 1, stop: 1, detach: 1, promote: 2, restart: 2};
// stopped reports whether clients are unable to write, for any reason.
const stopped = () => !!(state.status.watchdog.outage || state.status.watchdog.paused) || !primary() || primary().status === 'down' ||
  state.problems.some(p => p.kind === 'writes_fail');
// These kinds of problems explain why clients cannot write, so they are listed first during an outage.
const STOPS = ['restore', 'not_replaced', 'paused', 'writes_fail', 'no_primary', 'commits_wait', 'operation_late'];

// describeLoss completes a sentence about a change of the primary.
function describeLoss(c) {
  if (c.lost?.transactions) return `${c.lost.transactions} transactions were lost.`;
  if (c.lost) return `no ${c.protected ? 'acknowledged ' : ''}commits were lost${c.emptied_unlogged ? ', but the unlogged tables were emptied' : ''}.`;
  return c.missing_after ? `commits after ${when(seconds(c.missing_after))} may be missing.` : `any data loss is unknown until ${c.from} is back.`;
}

// verdict returns the content of the summary banner. It checks the conditions in order of priority and uses the first match.
function verdict() {
  const {status, member} = state, operation = status.watchdog.operation, cut = status.cut_off;
  const others = members().filter(m => m.name !== member && m.state !== 'not a member');
  const names = others.map(m => m.name);
  if (old) {
    return {tone: 'bad', sign: 'cut', since: heard / 1000 + ahead / 1000, head: `No updates from ${member}.`, go: others,
      text: 'The page shows the last known status and keeps trying to reconnect.', act: names.length ? `Open the page of ${list(names, 'or')}.` : 'Check that pgproxy is running.'};
  }
  if (cut && cut.new) {
    return {tone: 'warn', sign: 'cut', since: seconds(cut.since), head: `${member} is waiting for ${list(cut.others)}.`, go: [],
      text: 'A new cluster starts when all members are connected.', act: `Start pgproxy on ${list(cut.others)}.`};
  }
  if (cut && cut.fault) {
    return {tone: 'bad', sign: 'cut', since: seconds(cut.since), head: `${member} cannot serve clients.`, go: others, text: sentence(cut.fault), act: `Run pgproxy status on ${member}.`};
  }
  const takeover = cut && `run pgproxy takeover on ${cut.takeover_on || 'a host with a usable server'}.`;
  if (cut && cut.awaited_site) {
    return {tone: 'bad', sign: 'cut', since: seconds(cut.since), head: `${member} is waiting for the site ${cut.awaited_site}.`, go: [],
      text: 'That site may have taken over while this one was stopped. The wait lasts up to 24 hours.',
      act: `Repair the link. If ${cut.awaited_site} is off and has not taken over, ${takeover}`};
  }
  if (cut) {
    return {tone: 'bad', sign: 'cut', since: seconds(cut.since), head: `${member} is cut off: it has no majority.`, go: others,
      text: cut.primary ? `The last known primary is ${cut.primary}, but another server may have been promoted.` :
        'There was no primary at that time, but a server may have been promoted since.',
      act: !cut.responding ? `Open the page of ${list(cut.others, 'or')}. If the lost hosts are off, ${takeover}` :
        cut.awaited ? `A majority of the members is running. Start ${list(cut.awaited)}, or wait for failover.start_wait.` :
        `Small messages get a response from ${list(cut.responding)}. Check whether the network between the members drops large packets or new connections.`};
  }
  if (state.notes.some(p => p.kind === 'standby_cluster')) {
    const tone = state.problems.length ? 'warn' : 'ok';
    return {tone, sign: tone, head: 'This is a standby cluster.', more: state.problems, text: 'It serves only reads.', act: ''};
  }
  const stops = stopped(), rank = p => stops && STOPS.includes(p.kind) ? STOPS.indexOf(p.kind) : STOPS.length;
  // A command in the advice needs the cluster's name, which only the page's address has.
  const advice = state.advice && sentence(cluster ? state.advice.replace(/run pgproxy .*/, `$& --cluster ${cluster}`) : state.advice);
  const advised = /run (pgproxy .*)/.exec(state.advice)?.[1];
  const waits = state.problems.some(p => p.kind === 'operation_late') || status.watchdog.problems?.some(p => p.kind === 'not_replaced');
  const [first, ...more] = [...state.problems, ...state.notes.filter(p => p.kind === 'paused')].sort((a, b) => rank(a) - rank(b));
  if (operation && !status.watchdog.outage && !waits) {
    const {from, to, kind, by} = operation, lost = kind === 'failover';
    return {tone: operation.step === 'checkpoint' && !stops ? 'warn' : 'bad', sign: 'warn', since: seconds(operation.since), more: state.problems,
      head: lost ? `The primary ${from} is lost${to ? `; failing over to ${to}` : ''}.` : from === to ? `Restarting the primary ${from}.` : `Switching over from ${from} to ${to || 'a standby'}.`,
      text: (by ? `Requested by ${by}. ` : '') + 'Writes are queued and will resume automatically.', act: 'No action is needed unless this takes over a minute.',
      steps: [lost ? 'detect' : 'prepare', 'isolate old primary', 'promote', 'done'], step: STEPS[operation.step] ?? 0};
  }
  if (state.silent && !stops) {
    return {tone: 'warn', sign: 'warn', head: `${member} cannot use the primary ${primary().name} right now.`, more: state.problems,
      text: 'Writes through this member wait. pgproxy acts if that lasts.', act: ''};
  }
  if (first) {
    const [, text, command] = /^(.*?)(?:: (pgproxy(?:-pcp)? .*))?$/.exec(first.text), details = text.slice(first.fact.length + 2);
    return {tone: stops ? 'bad' : 'warn', sign: first.kind === 'paused' ? 'pause' : stops ? 'bad' : 'warn', since: first.since && seconds(first.since),
      head: first.fact.startsWith(first.node + ':') ? first.fact + '.' : sentence(first.fact), more, command: advised || !advice && command, urgent: !!advice,
      text: (!stops ? 'No outage is known. ' : ['paused', 'writes_fail'].includes(first.kind) ? '' : 'Clients cannot write. ') +
        (details && sentence('details: ' + details)), act: advice};
  }
  if (stops) return {tone: 'bad', sign: 'bad', head: 'Clients cannot write.', more: state.notes, text: 'The primary is down.', act: advice, command: advised, urgent: !!advice};
  const p = primary(), change = state.changes[0];
  const cost = change && change.from && now() - seconds(change.at) < 36000 &&
    (change.kind === 'outage' ? `Writes were unavailable for ${change.no_writes_seconds.toFixed(1)} s until ${when(seconds(change.at))}: ${change.reason}.` :
    (change.to !== change.from ? `${change.to} took over from ${change.from}` : `${change.to} resumed as the primary`) +
    ` at ${when(seconds(change.at))}. Writes were unavailable for ${change.no_writes_seconds.toFixed(1)} s, and ` +
    describeLoss(change));
  const calm = state.notes.length ? 'Read the notes below.' : 'No action is needed.';
  const task = status.nodes.find(n => status.tasks[n.name]);
  if (task) {
    const percent = /(\d+)%/.exec(status.tasks[task.name]);
    return {tone: 'info', sign: 'info', since: seconds(task.since), head: `${task.name} is rejoining: ${status.tasks[task.name]}.`, more: state.notes,
      progress: percent && percent[1] / 100, text: cost || 'This server gets no queries until then.', act: calm};
  }
  const needed = state.notes.some(p => p.kind === 'host_needed');
  return {tone: 'ok', sign: 'ok', since: Math.max(...status.nodes.map(n => seconds(n.since))), head: 'The cluster is healthy.', more: state.notes,
    text: cost || (p ? `${p.name} is the primary.` : ''), act: needed ? 'The loss of a host can stop writes.' : calm};
}

// ---- Top bar and summary banner ----

const command = text => ['button.cmd', {type: 'button', 'data-copy': '', title: 'Copy'}, ['.m', cluster ? `${text} --cluster ${cluster}` : text], ['.q', ['#copy'], 'copy']];

function drawTop() {
  const v = verdict(), style = document.documentElement.style;
  for (const [name, suffix] of [['--tone', ''], ['--tone-bg', '-bg'], ['--tone-ln', '-ln']]) style.setProperty(name, `var(--${v.tone}${suffix})`);
  document.body.classList.toggle('old', old || !!state.status.cut_off);
  $('#sign').setAttribute('href', '#' + v.sign);
  // In an outage, the advice precedes the details, which can fill the screen of a phone.
  put($('#sentence'), ['strong', v.head], ...(v.urgent ? [['em', v.act], ' ', v.text] : [v.text, ' ', ['em', v.act]]));
  const outlook = !old && !state.status.cut_off && primary()?.status === 'up' && state.status.failover_check;
  put($('#outlook'), outlook && outlook.text + (outlook.checked ? ` (${basisOf(outlook)}).` : '.'));
  put($('#more'), ...(v.more || []).map(p => ['li', p.text]));
  put($('#steps'), ...(v.steps || []).map((s, i) => ['li' + (i < v.step ? '.done' : ''), i === v.step && {'aria-current': 'step'},
    ['#' + (i < v.step ? 'ok' : i === v.step ? 'info' : 'later')], s, i < v.step && ['.sr', ' done']]));
  put($('#do'), v.command && command(v.command), ...(v.go || []).map(m => ['a.cmd', {href: pageOf(m)}, 'Open ' + m.name]));
  document.title = (cluster ? cluster + ': ' : '') + v.head.replace(/\.$/, '') + ' – pgproxy';
  const colour = getComputedStyle(document.documentElement).getPropertyValue('--' + v.tone).trim();
  const shape = {ok: '<circle cx="8" cy="8" r="6"', info: '<path d="M8 1l7 7-7 7-7-7z"'}[v.tone] || '<path d="M8 1l8 14H0z"';
  $('#icon').href = 'data:image/svg+xml,' + encodeURIComponent(`<svg xmlns="${SVG}" viewBox="0 0 16 16">${shape} fill="${colour}"/></svg>`);
  put($('#from'), cluster && ['a', {href: '../../'}, 'All clusters'], cluster && ['b', cluster + '\u00a0\u00a0'], ['span.q', 'view from\u00a0'], ...members().map(m => ['a', {href: pageOf(m), ...(m.name === state.member && {'aria-current': 'page'})}, m.name]));

  // These values change every second, so they are outside the ARIA live regions.
  put($('#live'), old ? ['#no', 'bad'] : ['#ok', 'ok'], old ? ['b.bad', 'Not live'] : 'Live', ['.u', clock(old ? (heard + ahead) / 1000 : now()) + ' UTC']);
  const since = v.since ? now() - v.since : null;
  if (v.progress != null) put($('#since'), ['b', Math.floor(v.progress * 100) + '%'], ['progress', {value: v.progress, max: 1, 'aria-label': 'Progress'}]);
  else if (since == null) put($('#since'));
  else if (v.steps) put($('#since'), ['b', since.toFixed(0) + ' s'], 'in progress');
  else put($('#since'), ['b', span(since)], (v.tone === 'ok' ? 'unchanged since ' : 'since ') + when(v.since));
}

// ---- Cluster diagram: cards in a grid, connected by lines that follow their positions ----

const cards = new Map();
let drawing = 0;
function card(id, area, kind, ...rows) {
  let e = cards.get(id);
  if (!e) {
    e = document.createElement('div');
    cards.set(id, e);
    $('#map').append(e);
  }
  e.className = kind;
  e.style.gridArea = area;
  e.drawing = drawing;
  put(e, ...rows);
}

function memberCard(m) {
  const cut = state.status.cut_off && m.name === state.member;
  const [text, kind] = m.state === 'lost' ? ['no contact', 'bad'] : cut ? ['no majority', 'bad'] : m.state === 'unknown' ? ['state unknown'] :
    m.state !== 'leader' && m.state !== 'follower' ? [m.state] : m.differs ? ['config differs', 'warn'] : m.vip.length ? ['has virtual IP'] : m.witness ? ['votes only'] : ['ready'];
  return ['n v ' + (m.state === 'lost' || m.state === 'unknown' ? 'out' : cut ? 'hurt' : ''),
    ['div', ['b', m.name], m.site && ['.q', m.site], m.state === 'leader' && ['.tag.l', 'leader']], ['div.d' + (kind ? '.' + kind : ''), text]];
}

function serverCard(n) {
  const {status} = state, operation = status.watchdog.operation, task = status.tasks[n.name], percent = /(\d+)%/.exec(task);
  const up = n.status === 'up', next = operation && operation.to === n.name, down = n.status === 'down' && !task, isPrimary = n.role === 'primary';
  const trouble = state.problems.some(p => p.node === n.name);
  const sign = task || next ? ['#info', 'q'] : down ? ['#no', 'bad'] : !up ? [n.status === 'detached' ? '#pause' : '#later', 'q'] : trouble ? ['#warn', 'warn'] : ['#ok', 'ok'];
  let detail = n.status;
  if (next) detail = 'being promoted';
  else if (task) detail = percent ? null : task;
  else if (n.reason || n.why) detail = n.reason || n.why;
  else if (n.was) detail = 'was ' + n.was;
  else if (isPrimary) detail = (innerWidth <= 860 ? 'since ' : 'primary since ') + when(seconds(state.status.change ? state.status.change.at : n.since));
  else if (up) detail = (n.lag_seconds == null ? 'lag unknown' : n.lag_seconds.toFixed(1) + ' s behind') + (n.sync_state ? ', ' + n.sync_state : '');
  return ['n v ' + (next ? 'next' : down ? 'hurt' : isPrimary ? 'main' : up ? '' : 'out'),
    ['div', sign, ['b', n.name], n.site && ['.q', n.site], ['.sr', n.status], isPrimary ? ['.tag.p', 'primary'] : n.role !== 'unknown' && !down && ['.tag', n.role]],
    detail == null ? ['div.d.g', task.replace(percent[0], '').trim(), ['progress', {value: percent[1] / 100, max: 1, 'aria-label': task}]]
      : ['div.d', {title: detail}, [down ? '.bad' : 'span', detail]]];
}

function drawMap() {
  drawing++;
  const slim = innerWidth <= 860, {status, load} = state, nodes = status.nodes, p = primary(), operation = status.watchdog.operation;
  const rows = Math.max(nodes.length, members().length), first = slim ? 4 : 2, all = holders();
  const holder = all.find(m => p && m.site === p.site) || all[0] || members().find(m => m.name === state.member), known = !status.cut_off;
  const addresses = all.flatMap(m => m.vip).map(a => a.replace(/\/\d+$/, ''));
  [['Clients', 'your applications', 1], ['Virtual IP', 'never changes', 3], ['Members', 'pgproxy on each host', 5], ['Servers', 'PostgreSQL', 7]].forEach(([title, text, column], i) => {
    if (i !== 1 || addresses.length) card('head ' + i, slim ? `3 / ${i > 2 ? 4 : 2}` : `1 / ${column}`, 'hd' + (i < 2 ? ' x' : ''), ['h3', title], ['span', text]);
  });
  card('clients', slim ? '1 / 2 / 2 / 5' : `2 / 1 / ${2 + rows} / 2`, 'n c', ['div', ['b', number(load.clients)], slim ? 'clients' : 'connected'],
    ['div.d', load.held ? ['.warn', `${load.held} waiting`] : `${load.active} active`]);
  if (addresses.length) {
    card('address', slim ? '2 / 2 / 3 / 5' : `2 / 3 / ${2 + rows} / 4`, 'n a' + (known ? '' : ' out'), ...addresses.map(a => ['div', ['b', a]]), ['div.d', known ? 'on ' + list(all.map(m => m.name)) : 'location unknown']);
  }
  members().forEach((m, i) => card('member ' + m.name, `${first + i} / ${slim ? 2 : 5}`, ...memberCard(m)));
  nodes.forEach((n, i) => card('server ' + n.name, `${first + i} / ${slim ? 4 : 7}`, ...serverCard(n)));
  card('legend', slim ? `${first + rows} / 2 / auto / 6` : `${1 + rows} / 1 / auto / 4`, 'lg', slim && ['.w', 'writes'], slim && ['.r', 'reads'], ['span', slim ? 'replication' : 'replication from the primary']);
  for (const [id, e] of cards) {
    if (e.drawing !== drawing) {
      e.remove();
      cards.delete(id);
    }
  }

  // Each line shows one flow of traffic: [id, from, to, kind, width, label].
  const lines = [], by = points.length ? points.at(-1).by : {}, sum = Object.values(by).reduce((a, b) => a + b, 0) || 1;
  if (addresses.length) lines.push(['c', 'clients', 'address', 'conn', 2]);
  if (known && holder) {
    const from = 'member ' + holder.name;
    for (const m of all) lines.push(['a ' + m.name, 'address', 'member ' + m.name, 'conn', 2]);
    if (!addresses.length) lines.push(['a', 'clients', from, 'conn', 2]);
    const fail = stopped();
    if (operation) lines.push(['w', from, 'server ' + (operation.to || operation.from), operation.to ? 'wait' : 'cut', 3, operation.to ? 'writes wait' : 'no response']);
    else if (p) lines.push(['w', from, 'server ' + p.name, status.watchdog.paused ? 'wait' : fail ? 'cut' : 'write', 3, status.watchdog.paused ? 'writes wait' : fail ? 'writes fail' : 'writes']);
    for (const n of nodes) {
      const rate = by[n.name] || 0, reader = all.find(m => m.site === n.site) || holder; // reads stay at their site
      if (n.role === 'standby' && n.status === 'up' && n.weight > 0) lines.push(['r ' + n.name, 'member ' + reader.name, 'server ' + n.name, 'read', 1.2 + 2 * rate / sum, rate ? `reads ${number(rate)}/s` : 'reads']);
    }
  }
  if (p && known) for (const n of nodes) if (n.replication_state === 'streaming') lines.push(['f ' + n.name, 'server ' + p.name, 'server ' + n.name, 'repl', 1.5]);
  drawLines(lines, slim);
  const reads = nodes.filter(n => n.role === 'standby' && n.status === 'up' && n.weight > 0).map(n => n.name);
  put($('#mapsay'), `${load.clients} clients are connected${addresses.length ? ' to ' + list(addresses) + (known ? ', on ' + list(all.map(m => m.name)) : '') : ''}. ` +
    (p ? stopped() ? 'Clients cannot write. ' : `Writes go to ${p.name}. ` : 'No primary is known. ') + (reads.length ? `Reads also go to ${list(reads)}.` : ''));
}

const drawn = new Map(); // SVG elements of the lines and their labels, by ID
function drawLines(lines, slim) {
  const map = $('#map').getBoundingClientRect();
  const box = id => {
    const b = cards.get(id).getBoundingClientRect();
    return {left: b.left - map.left, right: b.right - map.left, top: b.top - map.top, bottom: b.bottom - map.top, x: (b.left + b.right) / 2 - map.left, y: (b.top + b.bottom) / 2 - map.top};
  };
  // spread returns a vertical offset, so that lines that start or end at the same card do not overlap.
  const spread = (line, end) => {
    const same = lines.filter(l => l[3] !== 'repl' && l[end] === line[end]).sort((a, b) => box(a[3 - end]).y - box(b[3 - end]).y);
    return (same.indexOf(line) - (same.length - 1) / 2) * 13;
  };
  const seen = new Set();
  const get = (id, tag, into) => {
    seen.add(id);
    if (!drawn.has(id)) {
      drawn.set(id, svg(tag));
      $(into).append(drawn.get(id));
    }
    return drawn.get(id);
  };
  for (const line of lines) {
    const [id, from, to, kind, width, label] = line, a = box(from), b = box(to);
    let path; // x and y of the four control points of a cubic curve
    if (kind === 'repl') {
      const out = (Math.abs(a.y - b.y) > 100 ? 46 : 32) * (slim ? .6 : 1), side = a.y < b.y ? 1 : -1;
      path = [a.right, a.y + side * 8, a.right + out, a.y + side * 8, b.right + 5 + out, b.y - side * 6, b.right + 5, b.y - side * 6];
    } else if (slim && to === 'address') {
      path = [a.x, a.bottom, a.x, a.bottom + 3, b.x, b.top - 6, b.x, b.top - 4];
    } else if (slim && to.startsWith('member ')) {
      path = [a.left, a.y, a.left - 24, a.y, b.left - 28, b.y, b.left - 5, b.y];
    } else {
      const gap = b.left - 5 - a.right, leave = a.y + spread(line, 1), reach = b.y + spread(line, 2);
      path = [a.right, leave, a.right + gap * .4, leave, a.right + gap * .16, reach, b.left - 5, reach];
    }
    const d = `M${path[0]} ${path[1]}C${path.slice(2).join(' ')}`, e = get(id, 'path', '#lines');
    e.setAttribute('class', 'f ' + kind);
    e.setAttribute('d', d);
    e.setAttribute('marker-end', `url(#end-${kind})`);
    e.style.d = `path("${d}")`;
    e.style.strokeWidth = width;
    if (!label || b.left - a.right < 90) continue;
    const text = get('label ' + id, 'text', '#labels');
    text.setAttribute('class', 'lb ' + kind);
    text.textContent = label;
    // Put the label near the end of the line, which is almost horizontal. A letter is about 6 pixels wide.
    text.style.transform = `translate(${b.left - 18 - label.length * 3}px,${path[7]}px)`;
  }
  for (const [id, e] of drawn) {
    if (!seen.has(id)) {
      e.remove();
      drawn.delete(id);
    }
  }
}
for (const kind of ['conn', 'write', 'read', 'repl', 'wait', 'cut']) {
  const end = svg('marker', {id: 'end-' + kind, viewBox: '0 0 8 8', refX: 4, refY: 4, markerWidth: 9, markerHeight: 9, markerUnits: 'userSpaceOnUse', orient: 'auto'});
  end.append(svg('path', {d: 'M0 0 8 4 0 8z'}));
  $('#map defs').append(end);
}

// ---- Plots: they share one time axis, so a change of primary is one vertical line through all of them ----

const GAP = 12;               // points that are more than this many seconds apart are not joined
let shownTime = 900;          // width of the time axis in seconds; smaller shortly after the member starts
let cursor = null;            // index of the selected point; null selects the latest
const nice = v => {
  const e = 10 ** Math.floor(Math.log10(v || 1));
  return [1, 1.5, 2, 3, 4, 5, 6, 8, 10].map(x => x * e).find(x => x >= v);
};

function drawPlots() {
  const lagging = [...new Set(points.flatMap(p => Object.keys(p.lag)))].sort();
  const plots = [ // Each plot is [height, formatter, smallest axis maximum, ...series]. A series is [name, color, style, accessor].
    [3, number, 1, ['To primary / s', 'write', 'area', p => p.w]],
    [3, number, 1, ['To standbys / s', 'read', 'area', p => p.r]],
    [3, brief, .001, ['99% latency', 'ink2', 'line', p => p.p]],
    [4, number, 5, ['Clients', 'ink2', 'line', p => p.c], ['Server conns', 'repl', 'dash', p => p.s]],
    [4, s => s.toFixed(1) + ' s', .5, ...lagging.map((n, i) => ['Lag of ' + n, i ? 'repl' : 'ink2', i ? 'dash' : 'line', p => p.lag[n]])],
  ].filter(p => p.length > 3);
  const area = $('#plot').getBoundingClientRect(), width = area.width, height = area.height, axis = 26;
  const end = points.length ? points.at(-1).t : now();
  shownTime = Math.min(900, Math.max(120, Math.ceil((end - (points.length ? points[0].t : end)) / 60) * 60));
  const begin = end - shownTime, minutes = `Last ${shownTime / 60} minutes`;
  put($('#ph'), minutes);
  const unit = (height - axis) / plots.reduce((sum, p) => sum + p[0], 0);
  const x = t => 1 + (t - begin) * (width - 2) / shownTime, shown = points[cursor ?? points.length - 1], out = [], rows = [];
  const add = (tag, attributes, text) => {
    const e = svg(tag, attributes);
    if (text != null) e.textContent = text;
    out.push(e);
  };
  let next = 0;
  const legend = plots.map(([share, format, least, ...series]) => {
    const top = next + 15, bottom = (next += share * unit) - 4;
    const most = nice(Math.max(least, ...series.flatMap(s => points.map(p => s[3](p) ?? 0))) * 1.02), y = v => bottom - (bottom - top) * v / most;
    rows.push([top, bottom]);
    add('path', {d: `M0 ${bottom + .5}H${width}`, stroke: 'var(--line)'});
    add('path', {d: `M0 ${Math.round(top) + .5}H${width}`, stroke: 'var(--line)', 'stroke-dasharray': '2 4'});
    for (const [, colour, kind, value] of series) {
      const runs = []; // sequences of points without a gap
      let last = null;
      for (const p of points) {
        if (value(p) == null || p.t < begin) {
          last = null;
          continue;
        }
        if (!last || p.t - last.t > GAP) runs.push([]);
        runs.at(-1).push(p);
        last = p;
      }
      const line = run => run.map((p, i) => (i ? 'L' : 'M') + x(p.t).toFixed(1) + ' ' + y(value(p)).toFixed(1)).join('') + (run.length > 1 ? '' : 'h1');
      if (kind === 'area') add('path', {d: runs.map(run => line(run) + `L${x(run.at(-1).t)} ${bottom}L${x(run[0].t)} ${bottom}z`).join(''), fill: `var(--${colour})`, opacity: .13});
      add('path', {d: runs.map(line).join(''), class: 'ln', stroke: `var(--${colour})`, 'stroke-dasharray': kind === 'dash' ? '4 3' : 'none'});
    }
    add('text', {x: width - 1, y: top - 4, 'text-anchor': 'end'}, format(most));
    return ['div.h' + share, ...series.map(([name, colour, kind, value]) => {
      const v = shown && value(shown);
      return ['p', ['i.sw.' + kind + '.' + colour], ['span', name], ['b', v == null ? '–' : format(v)]];
    })];
  });
  put($('#legend'), ...legend);
  const tick = shownTime > 300 ? 300 : 60;
  for (let t = Math.ceil(begin / tick) * tick; t <= end; t += tick) {
    const a = x(t);
    if (a > 14 && a < width - 14) add('text', {x: a, y: height - 4, 'text-anchor': 'middle'}, clock(t).slice(0, 5));
    add('path', {d: `M${a} ${height - axis - 4}v4`, stroke: 'var(--edge)'});
  }
  const changes = state.changes.filter(c => c.from && c.kind !== 'outage' && seconds(c.at) > begin);
  for (const c of changes) {
    const at = Math.round(Math.min(x(seconds(c.at)), width - 5)) + .5;
    add('path', {d: rows.map(([a, b]) => `M${at} ${a}V${b}`).join(''), stroke: 'var(--ink2)', 'stroke-dasharray': '3 2'});
    add('path', {d: `M${at - 4.5} ${height - axis + 6}h9l-4.5 -7z`, fill: 'var(--ink2)'});
  }
  if (cursor != null && shown) add('path', {d: `M${x(shown.t)} 0V${height - axis}`, stroke: 'var(--ink)'});
  $('#plot svg').replaceChildren(...out);
  put($('#at'), cursor != null && shown ? clock(shown.t) + ' UTC' : changes.length ? '▲ primary ' + [changes.at(-1).from, ...changes.map(c => c.to).reverse()].join(' → ') : 'all members');
  $('#plot').setAttribute('aria-label', minutes + '. ' + values() + '. Use the arrow keys to select a time.');
}
const values = () => [...document.querySelectorAll('#legend p')].map(p => p.children[1].textContent + ' ' + p.children[2].textContent).join(', ');

$('#plot').onpointermove = e => {
  if (!points.length) return;
  const box = $('#plot').getBoundingClientRect(), t = points.at(-1).t - shownTime * (1 - (e.clientX - box.left) / box.width);
  cursor = points.reduce((best, p, i) => Math.abs(p.t - t) < Math.abs(points[best].t - t) ? i : best, 0);
  drawPlots();
};
$('#plot').onpointerleave = $('#plot').onblur = () => {
  cursor = null;
  if (state) drawPlots();
};
$('#plot').onkeydown = e => {
  const step = {ArrowLeft: -6, ArrowRight: 6}[e.key];
  if (!step || !points.length) return;
  e.preventDefault();
  cursor = Math.max(0, Math.min(points.length - 1, (cursor ?? points.length - 1) + step));
  drawPlots();
  put($('#moment'), clock(points[cursor].t) + ': ' + values());
};

// ---- Tables: rows are reused, so that updates do not disturb text selection or screen readers ----

// table renders rows of cells. Each cell is a list of parts for node(). head has [title, CSS classes] for each column.
function table(e, head, rows, none) {
  put(e.tHead, ['tr', {role: 'row'}, ...head.map(([title, kind]) => ['th' + kind, {scope: 'col', role: 'columnheader'}, title])]);
  const body = e.tBodies[0];
  while (body.rows.length > Math.max(1, rows.length)) body.deleteRow(-1);
  if (!rows.length) put(body.rows[0] || body.insertRow(), ['td.w.none', {colspan: head.length, role: 'cell'}, ...none]);
  rows.forEach((row, i) => {
    const tr = body.rows[i] || body.insertRow();
    tr.setAttribute('role', 'row');
    put(tr, ...row.map((cell, j) => ['td' + head[j][1], {role: 'cell'}, ...cell]));
  });
}

function drawEvents() {
  table($('#events table'), [['Time', ''], ['Server', ''], ['What happened', '.w']], state.events.filter(e => !e.internal).map(e => {
    const reason = e.reason && e.text.endsWith(': ' + e.reason) ? e.reason : '';
    // Replace the text of this event. It states that writes continue, which is misleading during a later outage.
    if (e.kind === 'unprotected') return [[when(seconds(e.at))], [e.node], [['span', 'commits stopped waiting for a synchronous standby'], reason && ['small', reason]]];
    return [[when(seconds(e.at))], [e.node || '–'], [['span', reason ? e.text.slice(0, -reason.length - 2) : e.text], reason && ['small', reason]]];
  }), ['No events yet.']);
  table($('#changes table'), [['Since', ''], ['Primary', '.w'], ['No writes for', '.r'], ['Lost', '.r']], state.changes.map(c => [
    [when(seconds(c.at))], [['b', c.to], ['small', c.from ? (c.restart ? 'restart' : c.kind) + (c.command ? ` (${c.command} by ${c.by})` : '') + (c.reason ? ': ' + c.reason : '') : 'detected as the primary']], [c.from ? c.no_writes_seconds.toFixed(1) + ' s' : '–'],
    !c.from ? ['–'] : !c.lost ? [['span', 'unknown'], c.missing_after && ['small', 'after ' + when(seconds(c.missing_after))]] : c.lost.transactions ? [['span', c.lost.transactions + ' tx'], ['small', size(c.lost.bytes)]] : [c.emptied_unlogged ? 'unlogged' : 'nothing'],
  ]), ['The primary has not changed yet.']);
  $('#sites').hidden = !state.status.sites;
  table($('#sites table'), [['Site', ''], ['Members', ''], ['Its loss would cost', '.w']], (state.status.sites || []).map(s => [
    [['b', s.name]], [s.members.join(', ')], [[{nothing: 'span.ok', command: 'span.warn', commits: 'span.bad'}[s.loss], s.text]],
  ]), []);
  $('#slots').hidden = !state.slots;
  table($('#slots table'), [['Slot', '.w'], ['State', ''], ['Consumer', ''], ['Retained WAL', '.r'], ['Ready copies', '']], (state.slots || []).map(s => [
    [['b', s.name], s.database && ['small', s.database]], [[{ready: 'span.ok', 'not ready': 'span.warn', lost: 'span.bad'}[s.state] || 'span', s.state]],
    [s.consumer || '–'], [s.state === 'lost' ? '–' : size(s.retained_bytes)], [s.copies.join(', ') || '–'],
  ]), []);
}

const SHOWN = 200; // maximum number of rows to show
let tab = 'sessions';
function drawClients() {
  const secure = location.protocol === 'https:', e = $('#clients table');
  $('#enter').hidden = !!clients || !secure || !state.token;
  $('#find').hidden = !clients;
  e.className = tab;
  e.tHead.hidden = !clients;
  e.parentNode.hidden = !$('#enter').hidden;
  if (!clients) {
    const way = state.token ? [['a.cmd', {href: 'https://' + location.host + home}, 'Sign in over HTTPS']] : ['Run this as root on any member:', command('pgproxy ' + tab)];
    return table(e, [['', '']], [], ['Only operators can see sessions and pools. ', ...way]);
  }
  const words = $('#find').value.trim().toLowerCase(), all = clients[tab].filter(c => JSON.stringify(Object.values(c)).toLowerCase().includes(words));
  const none = [words ? 'No matches.' : tab === 'sessions' ? 'No clients are connected.' : 'There are no pools.'], rows = all.slice(0, SHOWN);
  if (tab === 'sessions') {
    table(e, [['Session', ''], ['User', ''], ['State', ''], ['Waits for', ''], ['Statement', '.e']], rows.map(s => [
      [(s.member ? s.member + '/' : '') + s.id], [['span', {title: s.user + '@' + s.database}, s.user + '@' + s.database], ['small', {title: s.application_name}, s.application_name]],
      [['span', s.state], s.state !== 'idle' && s.state_seconds != null && ['small', s.state_seconds.toFixed(1) + ' s']],
      [s.waits_for ? [s.waits_for === 'lock' ? 'b.warn' : 'span', s.waits_for] : '–', !!s.blocked_by && ['small', {title: s.blocked_by.join(', ')}, 'behind ' + s.blocked_by[0]]],
      [['div.m.two', {title: s.statement || ''}, s.statement || '–'], !!s.runs_on && ['small', 'on ' + s.runs_on]],
    ]), none);
  } else {
    table(e, [['Server', ''], ['Database', ''], ['User', ''], ['Idle', '.r'], ['Used', '.r'], ['Size', '.r'], ['Waiting', '.r']], rows.map(p => [
      [['span', p.backend], p.member && ['small', 'on ' + p.member]], [p.database], [p.user], [p.idle + ''], [p.used + ''], [p.size ? p.size + '' : '–'], [p.waiting ? ['b.warn', p.waiting + ''] : '0'],
    ]), none);
  }
  const rest = [all.length > SHOWN && `${all.length - SHOWN} more rows. Use the search to narrow the list.`, clients.missing].filter(Boolean).join(' ');
  if (rest) put(e.tBodies[0].insertRow(), ['td.w.none', {colspan: 7, role: 'cell'}, rest]);
}

function choose(next) {
  tab = next;
  for (const b of document.querySelectorAll('[role=tab]')) {
    const on = b.id === 't-' + tab;
    b.setAttribute('aria-selected', on);
    b.tabIndex = on ? 0 : -1;
  }
  $('#tp').setAttribute('aria-labelledby', 't-' + tab);
  drawClients();
}
for (const b of document.querySelectorAll('[role=tab]')) {
  b.onclick = () => choose(b.id.slice(2));
  b.onkeydown = e => {
    if (!/^Arrow(Left|Right)$/.test(e.key)) return;
    choose(tab === 'sessions' ? 'pools' : 'sessions');
    $('#t-' + tab).focus();
  };
}
$('#find').oninput = drawClients;

// The token is stored until the tab is closed. It is sent only to this member, and only over TLS.
const KEY = 'pgproxy token';
let asking = 0;
async function askClients() {
  clearTimeout(asking);
  const token = location.protocol === 'https:' && sessionStorage.getItem(KEY);
  if (!token) return;
  if (!document.hidden) {
    try {
      const answer = await fetch('clients', {headers: {Authorization: 'Bearer ' + token}});
      if (answer.status === 401) {
        sessionStorage.removeItem(KEY);
        clients = null;
        put($('#refused'), 'The token is wrong.');
      } else if (answer.ok) {
        clients = await answer.json();
        put($('#refused'));
      }
    } catch { /* The banner already reports a member that does not respond. */ }
    draw();
  }
  asking = setTimeout(askClients, 2000);
}
$('#enter').onsubmit = e => {
  e.preventDefault();
  sessionStorage.setItem(KEY, $('#token').value.trim());
  $('#token').value = '';
  askClients();
};

document.onclick = e => {
  const button = e.target.closest('[data-copy]');
  if (!button) return;
  const selection = getSelection(), word = button.lastChild.lastChild; // use a selection, because navigator.clipboard requires HTTPS
  selection.selectAllChildren(button.firstChild);
  document.execCommand('copy');
  selection.removeAllRanges();
  word.data = 'copied';
  setTimeout(() => word.data = 'copy', 1500);
};

// ---- Reads by reason ----

function drawReads() {
  const sum = new Map();
  for (const p of points.slice(-60)) for (const name in p.reads) sum.set(name, (sum.get(name) || 0) + p.reads[name]);
  const total = [...sum.values()].reduce((a, b) => a + b, 0);
  const all = [...sum].sort(([a, m], [b, n]) => (b === 'standby') - (a === 'standby') || n - m).map(([name, n]) => {
    const known = document.getElementById('reason-' + name); // null for a reason of a later release
    return {name, share: 100 * n / total, look: {class: known?.className || name, title: known?.title || name}};
  });
  put($('#shares'), ...all.map(r => ['span', r.look]));
  all.forEach((r, i) => $('#shares').children[i].style.flexGrow = r.share);
  const label = r => ['span', r.look, (r.name === 'standby' ? 'on standbys' : r.name) + ' ', ['b', Math.round(r.share) + '\u202f%']];
  const onPrimary = all.filter(r => r.name !== 'standby' && r.share >= .5);
  put($('#reasons'), !total && 'none', sum.has('standby') && label(all[0]), onPrimary.length > 0 && ['.q', 'on the primary:'], ...onPrimary.map(label));
}

// ---- Updates ----

// detailed adds the full texts for an operator. They arrive later than the stream, so they are used only if they describe
// the same events and problems.
function detailed(s) {
  const key = x => JSON.stringify([x.events?.[0]?.epoch, [...x.problems, ...x.notes].map(p => [p.kind, p.node])]);
  if (!clients?.details || key(clients.details) !== key(s)) return s;
  const {problems, notes, events, changes, slots} = clients.details;
  return {...s, problems, notes, events, changes, slots};
}

function draw() {
  if (!streamed) return;
  state = detailed(streamed);
  $('main').hidden = false;
  $('#wait').hidden = true;
  drawTop();
  drawMap();
  drawPlots();
  drawReads();
  drawEvents();
  drawClients();
}

// listen subscribes to the event stream. The browser reconnects after a network error, but not after an HTTP error,
// so listen retries in that case.
function listen() {
  const stream = new EventSource('events');
  let current = false; // true after this connection has delivered a state; an earlier one may be stale
  stream.onopen = () => current = false;
  const on = (kind, act) => stream.addEventListener(kind, e => {
    act(JSON.parse(e.data));
    const again = old;
    if (current ||= kind === 'state') {
      heard = Date.now();
      old = false;
    }
    if (again !== old || kind !== 'time') draw();
  });
  on('state', s => streamed = s);
  on('load', more => points = [...points.filter(p => p.t < more[0].t), ...more].slice(-180));
  on('time', t => ahead = t - Date.now());
  stream.onerror = () => {
    put($('#wait'), 'This member does not respond, or too many browsers have its page open. Retrying.');
    if (stream.readyState === EventSource.CLOSED) setTimeout(listen, 2000);
  };
}

setInterval(() => {
  if (!state) return;
  const silent = Date.now() - heard > 5000;
  if (silent === old) return drawTop();
  old = silent;
  draw();
}, 1000);
new ResizeObserver(() => {
  $('#map').classList.add('still');
  draw();
  setTimeout(() => $('#map').classList.remove('still'), 50);
}).observe($('main'));
listen();
askClients();
