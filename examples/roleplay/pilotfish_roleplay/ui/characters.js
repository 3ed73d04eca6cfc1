// The player's characters, with their names and portraits.
import { request, upload } from "./api.js";
import { choose, element } from "./dom.js";

const PORTRAIT_PIXELS = 96;
const PORTRAIT_LENGTH_MAX = 30_000;
export const characters = new Map();
export const nameOf = (id) => characters.get(id)?.name ?? id;

export function portrait(id) {
  const src = characters.get(id)?.portrait;
  return src ? element("img", { className: "portrait", src, alt: "" }) : element("i", { className: "portrait" });
}

export async function loadCharacters() {
  const { characters: found } = await request("GET", "characters");
  characters.clear();
  for (const one of found) characters.set(one.id, one);
}

/** Rejects if another device has removed an imported character, before a message would start a chat with nobody. */
export async function requireCharacter(id) {
  if (id.startsWith("card-")) await request("GET", `characters/${id}`);
}

/** Cards' pictures are tall, with the face near the top. */
function thumbnail(image) {
  const side = Math.min(image.width, image.height);
  const canvas = element("canvas", { width: PORTRAIT_PIXELS, height: PORTRAIT_PIXELS });
  const context = canvas.getContext("2d");
  context.drawImage(image, (image.width - side) / 2, 0, side, side, 0, 0, PORTRAIT_PIXELS, PORTRAIT_PIXELS);
  const transparent = canvas.toDataURL("image/webp"); // a PNG in a browser that cannot write WebP
  if (transparent.length <= PORTRAIT_LENGTH_MAX) return transparent;
  Object.assign(context, { globalCompositeOperation: "destination-over", fillStyle: "white" }).fillRect(0, 0, PORTRAIT_PIXELS, PORTRAIT_PIXELS);
  return canvas.toDataURL("image/jpeg");
}

async function store(file, replaced) {
  const stored = await upload(`characters?replaces=${replaced}`, file);
  if (!stored.namesake) return stored;
  const choice = await choose(`You already have ${stored.name}. Update them from ${file.name}? Your chats stay.`, "Update", "Keep both");
  if (!choice) return null;
  return upload(choice === "yes" ? `characters?replaces=${stored.namesake}` : "characters?keeps_both=1", file);
}

export async function importCard(file, replaced) {
  const stored = await store(file, replaced);
  if (!stored) return;
  const { id, picture } = stored;
  const bytes = Uint8Array.from(atob(picture), (character) => character.charCodeAt(0));
  const image = await createImageBitmap(new Blob([bytes])).catch(() => null); // a card works without a picture
  if (image) await request("PUT", "portraits", { character: id, url: thumbnail(image) });
}
