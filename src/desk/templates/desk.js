// Progressive enhancement for the desk: live updates, local times and keyboard shortcuts. Every page also works without this script.
// The only thing that it stores in the browser is whether shortcuts are enabled.
'use strict'

const main = document.getElementById('main')
const freshnessBanner = document.getElementById('truth')
const liveRegion = document.getElementById('news')
const MAX_FRESH_AGE_MS = Number(document.body.dataset.fresh) * 1000
const POLL_INTERVAL_MS = 4000

// ---- Local times

// "15 Dec 2026, 23:59" in the user's time zone. The browser's locale would differ from the dates that the server renders.
function formatTimestamp(date) {
  const [, month, day, year] = date.toDateString().split(' ')
  return `${Number(day)} ${month} ${year}, ${date.toTimeString().slice(0, 5)}`
}

function localize(root) {
  for (const link of root.querySelectorAll('[data-language]')) link.textContent = new Intl.DisplayNames([link.lang], { type: 'language' }).of(link.lang)
  for (const time of root.querySelectorAll('time[datetime]')) {
    const date = new Date(time.dateTime)
    if (isNaN(date)) continue
    if ('moment' in time.dataset) time.textContent = formatTimestamp(date)
    // Show a deadline in local time only if it is in the next three days and does not fall on the user's own end of day.
    const isNear = date > Date.now() && date - Date.now() < 3 * 86400e3
    if ('here' in time.dataset && isNear && date.getMinutes() + date.getHours() * 60 !== 1439) time.textContent = `${formatTimestamp(date)} your time`
  }
}

// ---- Live updates: fetch the same page again, and replace only the elements that changed.

// The HTML that the server last sent, by element ID. Comparing against it ignores changes by the user and by this script.
const serverHtml = new Map()

function saveServerHtml(root) {
  for (const element of [root, ...root.querySelectorAll('[id]')]) if (element.id) serverHtml.set(element.id, element.outerHTML)
}

const changes = { added: 0, removed: 0, other: 0 }

function replaceElement(current, updated) {
  const focused = current.contains(document.activeElement) ? document.activeElement : null
  const openStates = [...current.querySelectorAll('details')].map(details => details.open)
  const checkedInputs = new Set([...current.querySelectorAll('input:checked')].map(input => input.name + input.value))
  current.replaceWith(updated)
  updated.querySelectorAll('input').forEach(input => { input.checked ||= checkedInputs.has(input.name + input.value) })
  updated.querySelectorAll('details').forEach((details, i) => { details.open = openStates[i] ?? false })
  if (focused) {
    const focusTarget = focused.id ? updated.querySelector('#' + CSS.escape(focused.id)) : [...updated.querySelectorAll(focused.localName)][0]
    ;(focusTarget ?? main).focus({ preventScroll: true })
  }
  localize(updated)
}

function patch(current, updated) {
  // Elements with `data-keep` are never replaced. For example, a polled page omits the revealed data subject.
  if ('keep' in current.dataset) return
  if (serverHtml.get(current.id) === updated.outerHTML) return
  const html = updated.outerHTML
  if (!('parts' in current.dataset && 'parts' in updated.dataset)) {
    changes.other++
    saveServerHtml(updated)
    replaceElement(current, updated)
    return
  }
  const hasRows = 'rows' in current.dataset
  const updatedChildren = [...updated.children]
  const ids = new Set(updatedChildren.map(element => element.id))
  for (const element of [...current.children]) {
    if (ids.has(element.id)) continue
    if (element.contains(document.activeElement)) (element.nextElementSibling?.querySelector('a') ?? main).focus({ preventScroll: true })
    element.remove()
    hasRows ? changes.removed++ : changes.other++
  }
  let cursor = current.firstElementChild
  for (const element of updatedChildren) {
    const existing = [...current.children].find(child => child.id === element.id)
    if (!existing) {
      saveServerHtml(element)
      current.insertBefore(element, cursor)
      localize(element)
      hasRows ? changes.added++ : changes.other++
      continue
    }
    if (existing === cursor) cursor = cursor.nextElementSibling
    else current.insertBefore(existing, cursor)
    patch(existing, element)
  }
  serverHtml.set(current.id, html)
}

function announceChanges() {
  const { added, removed, other } = changes
  if (added || removed) liveRegion.textContent = `List updated: ${added} added, ${removed} removed.`
  else if (other) liveRegion.textContent = 'Page updated.'
  changes.added = changes.removed = changes.other = 0
}

// ---- Freshness. The browser's clock may be wrong, so it is only compared with itself.

// The time, on the browser's clock, at which the displayed data was current. NaN suspends the staleness check.
let freshAt = NaN

function markFresh(asOf) {
  // A bulk action on all requests covers only those that existed at this time.
  for (const input of document.getElementsByName('until')) input.value = asOf
  const time = document.createElement('time')
  time.textContent = formatTimestamp(new Date(asOf))
  freshnessBanner.className = ''
  freshnessBanner.removeAttribute('role')
  freshnessBanner.replaceChildren('Updated ', time)
}

function markStale(message, isAlert) {
  if (isAlert) freshnessBanner.setAttribute('role', 'alert')
  if (freshnessBanner.className === 'old') return
  freshnessBanner.className = 'old'
  freshnessBanner.textContent = message
}

function checkStaleness() {
  if (!(Date.now() - freshAt > MAX_FRESH_AGE_MS)) return
  const lastUpdate = freshnessBanner.querySelector('time')?.textContent
  markStale(`This page may be out of date. It was last updated on ${lastUpdate}. Retrying every few seconds.`, false)
  freshAt = NaN
}

// Polls the page. Returns the delay until the next poll, in milliseconds.
async function refresh() {
  const headers = { 'if-none-match': document.body.dataset.tag }
  const requestedAt = Date.now()
  const response = await fetch(location, { headers, cache: 'no-store', redirect: 'manual', signal: AbortSignal.timeout(POLL_INTERVAL_MS) })
  if (response.type === 'opaqueredirect' || response.status === 401) {
    // A new tab keeps this page's form input, and polling resumes with the new session.
    if (!freshnessBanner.querySelector('a')) {
      freshnessBanner.className = ''
      markStale('Your session has expired. ', true)
      freshnessBanner.append(Object.assign(document.createElement('a'), { href: '/', target: '_blank', textContent: 'Sign in again in a new tab' }))
    }
    freshAt = NaN
    return POLL_INTERVAL_MS
  }
  // The age of the data when the server sent it, in milliseconds.
  const lag = Number(response.headers.get('desk-age'))
  if (response.status === 304) {
    markFresh(response.headers.get('desk-true-at'))
  } else if (response.ok) {
    const page = new DOMParser().parseFromString(await response.text(), 'text/html')
    const [updatedMain, updatedBanner] = [page.getElementById('main'), page.getElementById('truth')]
    if (!updatedMain || !updatedBanner) return POLL_INTERVAL_MS
    document.body.dataset.tag = page.body.dataset.tag
    patch(main, document.adoptNode(updatedMain))
    announceChanges()
    if (updatedBanner.className === 'old') {
      freshnessBanner.className = 'old'
      freshnessBanner.setAttribute('role', 'alert')
      freshnessBanner.replaceChildren(...updatedBanner.childNodes)
      localize(freshnessBanner)
      freshAt = NaN
      return POLL_INTERVAL_MS
    }
    markFresh(response.headers.get('desk-true-at'))
  } else {
    return POLL_INTERVAL_MS
  }
  freshAt = requestedAt - lag
  return Math.max(POLL_INTERVAL_MS - lag, 1000)
}

async function pollForever() {
  let delay = POLL_INTERVAL_MS
  for (;;) {
    await new Promise(resolve => setTimeout(resolve, delay))
    if (document.hidden) await new Promise(resolve => document.addEventListener('visibilitychange', resolve, { once: true }))
    try {
      delay = await refresh()
    } catch {
      delay = POLL_INTERVAL_MS
      freshnessBanner.setAttribute('role', 'alert')
    }
  }
}

// ---- Keyboard shortcuts. They are inactive in form fields and dialogs, and the user can disable them.

const shortcutsDialog = document.getElementById('keys')
const shortcutsToggle = document.getElementById('keys-on')
const shortcutsButton = document.getElementById('keys-open')

function moveRowFocus(offset) {
  const links = [...document.querySelectorAll('[data-rows] a')]
  const index = links.indexOf(document.activeElement)
  links[index < 0 ? 0 : Math.min(Math.max(index + offset, 0), links.length - 1)]?.focus()
}

const SHORTCUTS = {
  j: () => moveRowFocus(1),
  k: () => moveRowFocus(-1),
  u: () => { if (history.length > 1) history.back(); else location = '/' },
  '/': () => document.querySelector('#reference-search input')?.focus(),
  '?': () => shortcutsDialog.showModal(),
}

document.addEventListener('keydown', event => {
  const inField = event.target.closest('input, select, textarea, dialog')
  if (!shortcutsToggle.checked || inField || event.ctrlKey || event.metaKey || event.altKey || !Object.hasOwn(SHORTCUTS, event.key)) return
  event.preventDefault()
  SHORTCUTS[event.key]()
})
shortcutsButton.hidden = false
shortcutsButton.addEventListener('click', () => shortcutsDialog.showModal())
try {
  shortcutsToggle.checked = localStorage.getItem('keys') !== 'off'
  shortcutsToggle.addEventListener('change', () => localStorage.setItem('keys', shortcutsToggle.checked ? 'on' : 'off'))
} catch {
  // Local storage is unavailable, so shortcuts stay enabled.
}

// ---- Reject an oversized file before it is uploaded.

for (const input of document.querySelectorAll('input[data-most]')) {
  const maxBytes = Number(input.dataset.most)
  input.addEventListener('change', () => {
    const tooLarge = `The maximum file size is ${maxBytes / 2 ** 20} MiB. Split the spreadsheet into smaller files.`
    input.setCustomValidity(input.files[0]?.size > maxBytes ? tooLarge : '')
    input.reportValidity()
  })
}

// Shows the content of an error page, such as an expired session, above the form, so that the user's input is preserved.
function showErrorAboveForm(form, errorContent) {
  const errorBox = document.createElement('section')
  Object.assign(errorBox, { id: 'said', className: 'said', tabIndex: -1 })
  errorBox.setAttribute('role', 'alert')
  errorBox.append(...errorContent.childNodes)
  for (const link of errorBox.querySelectorAll('a')) link.target = '_blank'
  document.getElementById('said')?.remove()
  form.before(errorBox)
  errorBox.focus()
}

// ---- Submit `data-quiet` forms with fetch(). Browsers store the form data of a page that they display, but not that of a fetch.

document.addEventListener('submit', async event => {
  const form = event.target
  if (!('quiet' in form.dataset)) return
  event.preventDefault()
  try {
    const response = await fetch(form.action, { method: 'post', body: new URLSearchParams(new FormData(form)) })
    if (response.redirected) {
      location = response.url
      return
    }
    const page = new DOMParser().parseFromString(await response.text(), 'text/html')
    if (!page.getElementById(form.id)) {
      showErrorAboveForm(form, document.adoptNode(page.querySelector('main')))
      return
    }
    main.replaceChildren(...document.adoptNode(page.querySelector('main')).childNodes)
    localize(main)
    main.querySelector('#said')?.focus()
  } catch {
    liveRegion.textContent = 'The desk is unreachable. Submit the form again. This does not create a duplicate.'
  }
})

saveServerHtml(main)
localize(document)
// Pages with `data-still`, such as forms and their results, are not polled.
if (!main.querySelector('[data-still]')) {
  if (freshnessBanner.className !== 'old') freshAt = Date.now() - Number(document.body.dataset.age)
  setInterval(checkStaleness, 500)
  pollForever()
}
