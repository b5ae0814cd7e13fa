// What the page offers to this user.  The cluster checks each request again.

const NO_END = "\x00";

function prefixEnd(folder) {
  const stem = folder.replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1) : NO_END;
}

const isBefore = (key, end) => end === NO_END || key < end;

export const mayWrite = (session, key) => session.writable.some(([first, end]) => first <= key && isBefore(key, end));

export const mayWriteSome = (session, folder) =>
  session.writable.some(([first, end]) => isBefore(folder, end) && isBefore(first, prefixEnd(folder)));

const covers = (ranges, folder) =>
  ranges.some(([first, end]) => (first <= folder || first === "\x00") && (end === NO_END || !isBefore(end, prefixEnd(folder))));

export const mayReadAll = (session, folder) => covers(session.readable, folder);

export const mayWriteAll = (session, folder) => covers(session.writable, folder);

/** How a new key in this folder begins: with the user's own prefix, if the folder lies above it. */
export const newKeyIn = (session, folder) =>
  mayWrite(session, folder + "\x00") ? folder : session.writable.find(([first]) => first.startsWith(folder))?.[0] ?? folder;
